//! Values of the custom types that libraries add to CEL.

use std::any::Any;
use std::fmt::Debug;

use cel::ExecutionError;
use cel::common::types::{CelString, Type};
use cel::common::value::{StaticVal, Val};

/// The Rust representation of a custom type.
pub(in super::super) trait Content:
    Debug + Clone + PartialEq + Send + Sync + 'static
{
    /// The type, under its name in Kubernetes' libraries.
    fn cel_type() -> &'static Type;
}

/// A custom value. It equals values of the same type and content.
#[derive(Clone, Debug, PartialEq)]
pub(in super::super) struct Own<T>(pub(in super::super) T);

impl<T: Content> Val for Own<T> {
    fn get_type(&self) -> &Type {
        T::cel_type()
    }

    fn cel_type() -> &'static Type {
        T::cel_type()
    }

    fn equals(&self, other: &dyn Val) -> bool {
        other.downcast_ref::<Own<T>>().is_some_and(|other| other == self)
    }

    fn clone_as_boxed<'v>(&self) -> Box<dyn Val + 'v> {
        Box::new(self.clone())
    }

    fn as_any(&self) -> Option<&dyn Any> {
        Some(self)
    }
}

impl<T: Content> StaticVal for Own<T> {}

/// Implements [`Content`] for a type.
macro_rules! content {
    ($content:ty, $name:literal) => {
        impl $crate::apiextensions::cel::library::value::Content for $content {
            fn cel_type() -> &'static cel::common::types::Type {
                static TYPE: cel::common::types::Type = cel::common::types::Type::new_unspecified_type($name);
                &TYPE
            }
        }
    };
}
pub(in super::super) use content;

/// Parses a string into a custom value. The error names the function and the string.
pub(super) fn read<T>(
    function: &str,
    text: &CelString<'_>,
    read: impl FnOnce(&str) -> Option<T>,
) -> Result<Own<T>, ExecutionError> {
    let text = text.inner();
    let unreadable = || ExecutionError::function_error(function, format!("{text:?} is not one"));
    read(text).map(Own).ok_or_else(unreadable)
}
