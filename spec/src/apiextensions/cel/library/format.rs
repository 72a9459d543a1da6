//! Named string formats: `format.dns1123Label().validate(text)`.

use cel::common::types::{CelList, CelOptional, CelString};
use cel::common::value::Val;
use cel::{DeclarationError, Env, add_member_overload, add_overload};

use super::value::{Own, content};
use crate::apiextensions::structural::format::matches;
use crate::meta;

/// A format's name and its validation function.
#[derive(Clone, Copy, Debug)]
struct Format {
    name: &'static str,
    faults: fn(&str) -> Vec<String>,
}

impl PartialEq for Format {
    fn eq(&self, other: &Format) -> bool {
        self.name == other.name
    }
}

content!(Format, "kubernetes.NamedFormat");

type Named = Own<Format>;

/// Declares one function per format, and `named`, which looks a format up by name.
macro_rules! formats {
    ($($function:ident $name:literal $faults:expr;)*) => {
        const FORMATS: &[Format] = &[$(Format { name: $name, faults: $faults }),*];

        $(fn $function() -> Named {
            Own(Format { name: $name, faults: $faults })
        })*

        fn add_formats(env: &mut Env) -> Result<(), DeclarationError> {
            $(add_overload!(env, fn $function: () -> Named, name = concat!("format.", $name))?;)*
            Ok(())
        }
    };
}

formats! {
    dns1123_label "dns1123Label" meta::dns_1123_label_faults;
    dns1123_subdomain "dns1123Subdomain" meta::dns_1123_subdomain_faults;
    dns1035_label "dns1035Label" meta::dns_1035_label_faults;
    dns1123_label_prefix "dns1123LabelPrefix" |text| meta::dns_1123_label_faults(&completed(text));
    dns1123_subdomain_prefix "dns1123SubdomainPrefix" |text| meta::dns_1123_subdomain_faults(&completed(text));
    dns1035_label_prefix "dns1035LabelPrefix" |text| meta::dns_1035_label_faults(&completed(text));
    qualified_name "qualifiedName" meta::qualified_name_faults;
    label_value "labelValue" meta::label_value_faults;
    uri "uri" |text| unlike("uri", text);
    uuid "uuid" |text| unlike("uuid", text);
    byte "byte" |text| unlike("byte", text);
    date "date" |text| unlike("date", text);
    datetime "datetime" |text| unlike("datetime", text);
}

/// Makes a name prefix valid as a name: a prefix may end with a dash, but a name may not.
fn completed(prefix: &str) -> String {
    match prefix.strip_suffix('-') {
        Some(start) => format!("{start}a"),
        None => prefix.to_owned(),
    }
}

fn unlike(format: &str, text: &str) -> Vec<String> {
    if matches(format, text) { Vec::new() } else { vec![format!("must be of the format {format}")] }
}

pub(super) fn add(env: &mut Env) -> Result<(), DeclarationError> {
    add_formats(env)?;
    add_overload!(env, fn named: (CelString) -> CelOptional, name = "format.named")?;
    add_member_overload!(env, fn validate: (Named, CelString) -> CelOptional)
}

fn named(name: &CelString<'_>) -> CelOptional<'static> {
    let found = FORMATS.iter().find(|format| format.name == name.inner());
    found.map_or_else(CelOptional::none, |format| CelOptional::of(Box::new(Own(*format))))
}

/// An empty optional if the string is valid, else the validation errors.
fn validate(this: &Named, text: &CelString<'_>) -> CelOptional<'static> {
    let boxed = |fault: String| -> Box<dyn Val> { Box::new(CelString::from(fault)) };
    let faults: Vec<Box<dyn Val>> = (this.0.faults)(text.inner()).into_iter().map(boxed).collect();
    match faults.is_empty() {
        true => CelOptional::none(),
        false => CelOptional::of(Box::new(CelList::from(faults))),
    }
}
