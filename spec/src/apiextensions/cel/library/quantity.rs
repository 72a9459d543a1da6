//! Quantities, such as `100m` and `2Gi`: comparison, addition and subtraction.

use std::cmp::Ordering;

use cel::common::types::{CelBool, CelDouble, CelInt, CelString};
use cel::{DeclarationError, Env, ExecutionError, add_member_overload, add_overload};

use super::value::{Own, content, read};
use crate::quantity::Amount;

content!(Amount, "kubernetes.Quantity");

type Quantity = Own<Amount>;

pub(super) fn add(env: &mut Env) -> Result<(), DeclarationError> {
    add_overload!(env, fn quantity: (CelString) -> Result<Quantity>)?;
    add_overload!(env, fn is_quantity: (CelString) -> CelBool)?;
    add_overload!(env, fn sign: (Quantity) -> CelInt)?;
    add_member_overload!(env, fn sign: (Quantity) -> CelInt)?;
    add_member_overload!(env, fn is_integer: (Quantity) -> CelBool)?;
    add_member_overload!(env, fn as_integer: (Quantity) -> Result<CelInt>)?;
    add_member_overload!(env, fn as_approximate_float: (Quantity) -> CelDouble)?;
    add_member_overload!(env, fn is_greater_than: (Quantity, Quantity) -> CelBool)?;
    add_member_overload!(env, fn is_less_than: (Quantity, Quantity) -> CelBool)?;
    add_member_overload!(env, fn compare_to: (Quantity, Quantity) -> CelInt)?;
    add_member_overload!(env, fn plus: (Quantity, Quantity) -> Quantity, name = "add")?;
    add_member_overload!(env, fn plus_int: (Quantity, CelInt) -> Quantity, name = "add")?;
    add_member_overload!(env, fn minus: (Quantity, Quantity) -> Quantity, name = "sub")?;
    add_member_overload!(env, fn minus_int: (Quantity, CelInt) -> Quantity, name = "sub")
}

fn quantity(text: &CelString<'_>) -> Result<Quantity, ExecutionError> {
    read("quantity", text, |text| Amount::parse(text).ok())
}

fn is_quantity(text: &CelString<'_>) -> CelBool {
    Amount::parse(text.inner()).is_ok().into()
}

fn sign(this: &Quantity) -> CelInt {
    order(this.0.cmp(&Amount::ZERO))
}

/// The quantity as an `i64`, if it is a whole number that fits.
fn whole(this: &Quantity) -> Option<i64> {
    let value = this.0.value();
    (Amount::units(value) == this.0).then_some(value)
}

fn is_integer(this: &Quantity) -> CelBool {
    whole(this).is_some().into()
}

fn as_integer(this: &Quantity) -> Result<CelInt, ExecutionError> {
    let not_one = || ExecutionError::function_error("asInteger", "cannot convert value to integer");
    whole(this).map(CelInt::from).ok_or_else(not_one)
}

fn as_approximate_float(this: &Quantity) -> CelDouble {
    CelDouble::from(this.0.approximate())
}

fn is_greater_than(this: &Quantity, other: &Quantity) -> CelBool {
    (this.0 > other.0).into()
}

fn is_less_than(this: &Quantity, other: &Quantity) -> CelBool {
    (this.0 < other.0).into()
}

fn compare_to(this: &Quantity, other: &Quantity) -> CelInt {
    order(this.0.cmp(&other.0))
}

/// -1, 0 or 1.
pub(super) fn order(order: Ordering) -> CelInt {
    CelInt::from(order as i64)
}

fn plus(this: &Quantity, other: &Quantity) -> Quantity {
    Own(this.0 + other.0)
}

fn plus_int(this: &Quantity, other: &CelInt) -> Quantity {
    Own(this.0 + Amount::units(*other.inner()))
}

fn minus(this: &Quantity, other: &Quantity) -> Quantity {
    Own(this.0 - other.0)
}

fn minus_int(this: &Quantity, other: &CelInt) -> Quantity {
    Own(this.0 - Amount::units(*other.inner()))
}
