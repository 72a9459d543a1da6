//! Event: something that happened to an object, kept for an hour.
//!
//! Rules: `pkg/apis/core/validation/events.go`; columns: `pkg/printers/internalversion`.

use std::borrow::Cow;

use k8s_openapi::api::core::v1::Event;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;

use crate::field_error::{FieldErrors, Path};
use crate::resource::{Declaration, NameRule, Resource};
use crate::table::{Cell, Column, age};
use crate::{meta, validation};

/// Generates the names of one recorder's events from the object's name and the time, as client-go does. Timestamps have
/// one-second resolution, so within a second only the names order events in lists and in `kubectl describe`.
#[derive(Debug, Default)]
pub struct Names {
    last: Timestamp,
    /// Number of earlier events with the same time: some clocks have only millisecond resolution.
    ties: u32,
}

impl Names {
    /// The name for an event at time `at` on the object named `about`.
    pub fn next(&mut self, about: &str, at: Timestamp) -> String {
        self.ties = if at == self.last { self.ties.wrapping_add(1) } else { 0 };
        self.last = at;
        format!("{about}.{:016x}", at.as_nanosecond().max(0) + i128::from(self.ties))
    }
}

impl Resource for Event {
    const SELECTABLE: &'static [&'static str] = &[
        "involvedObject.kind",
        "involvedObject.namespace",
        "involvedObject.name",
        "involvedObject.uid",
        "involvedObject.apiVersion",
        "involvedObject.resourceVersion",
        "involvedObject.fieldPath",
        "reason",
        "reportingComponent",
        "source",
        "type",
    ];

    fn declaration() -> Declaration {
        // Recorders name an event after its object, whose name may contain a colon.
        Declaration {
            create_on_update: true,
            name_rule: NameRule::PathSegment,
            // As upstream: events are the most numerous objects, own nothing, and expire by age.
            is_collected: false,
            ..Declaration::of::<Self>("event").short_names(&["ev"])
        }
    }

    fn set_defaults(&mut self) {
        self.reporting_component.get_or_insert_default();
        self.reporting_instance.get_or_insert_default();
        self.source.get_or_insert_default();
    }

    /// An event must be in its object's namespace; events of cluster-scoped objects are in `default`.
    fn validate(&self, errors: &mut FieldErrors) {
        let about = self.involved_object.namespace.as_deref().unwrap_or_default();
        let own = self.metadata.namespace.as_deref().unwrap_or_default();
        let fits = match (about, &self.event_time) {
            ("", None) => matches!(own, "" | "default"),
            (_, None) => own == about,
            // Events in the newer form, which have `eventTime`, have a looser namespace rule but more required fields.
            (_, Some(_)) => {
                validate_newer(self, errors);
                !about.is_empty() || matches!(own, "default" | "kube-system")
            }
        };
        if !fits {
            let path = Path::new("involvedObject");
            errors.invalid(&path.child("namespace"), about, "does not match event.namespace");
        }
    }

    fn columns() -> Vec<Column> {
        vec![
            Column::text("Last Seen", "Time since the last occurrence."),
            Column::text("Type", "Normal or Warning."),
            Column::text("Reason", "Short reason for the event."),
            Column::text("Object", "The object that the event is about."),
            Column::text("Subobject", "The part of that object.").wide(),
            Column::text("Source", "The reporting component.").wide(),
            Column::text("Message", "Description of the event."),
            Column::text("First Seen", "Time since the first occurrence.").wide(),
            Column::integer("Count", "Number of occurrences.").wide(),
            Column::NAME.wide(),
        ]
    }

    fn cells(&self, now: Timestamp) -> Vec<Cell> {
        let event_time = self.event_time.as_ref().map(|time| Time(time.0));
        let first = self.first_timestamp.clone().or(event_time);
        let last = self.last_timestamp.clone().or_else(|| first.clone());
        let (last, count) = match &self.series {
            Some(series) => (series.last_observed_time.as_ref().map(|time| Time(time.0)), series.count),
            None => (last, self.count.filter(|count| *count != 0).or(Some(1))),
        };
        vec![
            Cell::from(age(last.as_ref(), now)),
            Cell::from(self.type_.as_deref()),
            Cell::from(self.reason.as_deref()),
            Cell::from(object(self)),
            Cell::from(self.involved_object.field_path.as_deref()),
            Cell::from(source(self)),
            Cell::from(self.message.as_deref().map(str::trim)),
            Cell::from(age(first.as_ref(), now)),
            Cell::from(count.unwrap_or(0)),
            Cell::from(self.metadata.name.as_deref()),
        ]
    }

    /// The field selector labels of both groups that serve events.
    fn field(&self, label: &str) -> Cow<'_, str> {
        let about = &self.involved_object;
        let value = match label {
            "involvedObject.kind" | "regarding.kind" => &about.kind,
            "involvedObject.namespace" | "regarding.namespace" => &about.namespace,
            "involvedObject.name" | "regarding.name" => &about.name,
            "involvedObject.uid" | "regarding.uid" => &about.uid,
            "involvedObject.apiVersion" | "regarding.apiVersion" => &about.api_version,
            "involvedObject.resourceVersion" | "regarding.resourceVersion" => &about.resource_version,
            "involvedObject.fieldPath" | "regarding.fieldPath" => &about.field_path,
            "reason" => &self.reason,
            "reportingComponent" | "reportingController" => &self.reporting_component,
            // As upstream: the old field, else the new one.
            "source" => return component(self).into(),
            _ => &self.type_,
        };
        value.as_deref().unwrap_or_default().into()
    }
}

fn validate_newer(event: &Event, errors: &mut FieldErrors) {
    let controller = event.reporting_component.as_deref().unwrap_or_default();
    validation::required_syntax(
        &Path::new("reportingController"),
        controller,
        meta::qualified_name_faults,
        errors,
    );
    for (field, text) in [
        ("reportingInstance", &event.reporting_instance),
        ("action", &event.action),
        ("reason", &event.reason),
    ] {
        match text.as_ref().map_or(0, String::len) {
            0 => errors.required(&Path::new(field), ""),
            129.. => errors.invalid(&Path::new(field), "", "can have at most 128 characters"),
            _ => {}
        }
    }
}

fn object(event: &Event) -> String {
    let kind = event.involved_object.kind.as_deref().unwrap_or_default().to_lowercase();
    match event.involved_object.name.as_deref().unwrap_or_default() {
        "" => kind,
        name => format!("{kind}/{name}"),
    }
}

fn first_filled<'a>(old: Option<&'a String>, new: Option<&'a String>) -> &'a str {
    [old, new].into_iter().flatten().find(|text| !text.is_empty()).map(String::as_str).unwrap_or_default()
}

fn component(event: &Event) -> &str {
    let old = event.source.as_ref().and_then(|source| source.component.as_ref());
    first_filled(old, event.reporting_component.as_ref())
}

fn source(event: &Event) -> String {
    let old = event.source.as_ref().and_then(|source| source.host.as_ref());
    match first_filled(old, event.reporting_instance.as_ref()) {
        "" => component(event).to_owned(),
        instance => format!("{}, {instance}", component(event)),
    }
}

#[cfg(test)]
mod tests;
