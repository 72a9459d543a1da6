//! APIService: the server of an API group and version.
//!
//! Rules: `kube-aggregator/pkg/apis/apiregistration/validation`; columns: `kube-aggregator/pkg/registry/apiservice`.

use k8s_openapi::jiff::Timestamp;
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::{APIService, APIServiceStatus};

use crate::core::workload::{SPEC, keep_unwritten};
use crate::field_error::{FieldErrors, Path};
use crate::resource::{Declaration, Resource, Subresource, Target};
use crate::table::{Cell, Column, age};
use crate::validation;

impl Resource for APIService {
    fn declaration() -> Declaration {
        Declaration {
            unconditional_update: false,
            categories: vec!["api-extensions".to_owned()],
            ..Declaration::of::<Self>("apiservice").subresources(&[Subresource::STATUS])
        }
    }

    fn set_defaults(&mut self) {
        if let Some(service) = self.spec.as_mut().and_then(|spec| spec.service.as_mut()) {
            service.port.get_or_insert(443);
        }
        self.status.get_or_insert_default();
    }

    fn prepare_create(&mut self) {
        self.status = Some(APIServiceStatus::default());
    }

    fn prepare_update(&mut self, old: &Self, target: Target) {
        keep_unwritten(target, (&mut self.spec, &old.spec), (&mut self.status, &old.status));
    }

    fn validate(&self, errors: &mut FieldErrors) {
        let spec = self.spec.clone().unwrap_or_default();
        let (group, version) = (spec.group.unwrap_or_default(), spec.version.unwrap_or_default());
        let (name, wanted) =
            (self.metadata.name.as_deref().unwrap_or_default(), format!("{version}.{group}"));
        if name != wanted {
            let detail = format!("must be `spec.version+\".\"+spec.group`: {wanted:?}");
            errors.invalid(&Path::new("metadata").child("name"), name, &detail);
        }
        if version.is_empty() {
            errors.required(&SPEC.child("version"), "");
        }
        let (group_first, version_first) = (spec.group_priority_minimum, spec.version_priority);
        validation::within(&SPEC.child("groupPriorityMinimum"), group_first.into(), 1, 20_000, errors);
        validation::within(&SPEC.child("versionPriority"), version_first.into(), 1, 1_000, errors);
        let Some(service) = &spec.service else { return };
        let path = SPEC.child("service");
        for (field, value) in [("namespace", &service.namespace), ("name", &service.name)] {
            if value.as_deref().unwrap_or_default().is_empty() {
                errors.required(&path.child(field), "");
            }
        }
        let insecure = spec.insecure_skip_tls_verify == Some(true);
        if insecure && spec.ca_bundle.is_some_and(|bundle| !bundle.0.is_empty()) {
            let detail = "may not be true if caBundle is present";
            errors.invalid(&SPEC.child("insecureSkipTLSVerify"), true, detail);
        }
    }

    fn columns() -> Vec<Column> {
        vec![
            Column::NAME,
            Column::text("Service", "The Service that serves the API."),
            Column::text("Available", "Whether the API is available."),
            Column::AGE,
        ]
    }

    fn cells(&self, now: Timestamp) -> Vec<Cell> {
        let service = self.spec.as_ref().and_then(|spec| spec.service.as_ref());
        let service = service.map_or("Local".to_owned(), |own| {
            let part = |part: &Option<String>| part.clone().unwrap_or_default();
            format!("{}/{}", part(&own.namespace), part(&own.name))
        });
        let conditions = self.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let available = conditions.into_iter().find(|own| own.type_ == "Available");
        let available = available.map_or("Unknown".to_owned(), |own| match own.status.as_str() {
            "True" => own.status.clone(),
            status => format!("{status} ({})", own.reason.as_deref().unwrap_or_default()),
        });
        vec![
            Cell::from(self.metadata.name.as_deref()),
            Cell::from(service),
            Cell::from(available),
            Cell::from(age(self.metadata.creation_timestamp.as_ref(), now)),
        ]
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::testing::{check_invalid, check_row, create};

    #[test]
    fn the_name_says_what_is_served() {
        check_invalid::<APIService>(
            "{metadata: {name: metrics}, spec: {group: external.metrics.k8s.io, version: v1beta1, \
             groupPriorityMinimum: 0, versionPriority: 100, service: {name: keda}}}",
            expect![[r#"
                metadata.name: Invalid value: "metrics": must be `spec.version+"."+spec.group`: "v1beta1.external.metrics.k8s.io"
                spec.groupPriorityMinimum: Invalid value: 0: must be between 1 and 20000, inclusive
                spec.service.namespace: Required value"#]],
        );
        check_row::<APIService>(
            create::<APIService>(
                "{metadata: {name: v1beta1.external.metrics.k8s.io}, spec: {group: external.metrics.k8s.io, \
                 version: v1beta1, groupPriorityMinimum: 100, versionPriority: 100, \
                 service: {namespace: keda, name: keda-metrics}}}",
            )
            .unwrap()
            .as_ref(),
            expect![[r#"
                Name: "v1beta1.external.metrics.k8s.io"
                Service: "keda/keda-metrics"
                Available: "Unknown"
                Age: "0s""#]],
        );
    }
}
