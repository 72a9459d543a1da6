//! HorizontalPodAutoscaler: scales the number of pods with the load.
//!
//! Rules: `pkg/apis/autoscaling/v2/defaults.go`, `pkg/apis/autoscaling/validation`; columns:
//! `pkg/printers/internalversion`.

use k8s_openapi::api::autoscaling::v2::{
    HorizontalPodAutoscaler, HorizontalPodAutoscalerStatus, MetricSpec, MetricTarget, MetricValueStatus,
    ResourceMetricSource,
};
use k8s_openapi::jiff::Timestamp;

use super::{behavior, metric};
use crate::core::workload::{SPEC, keep_unwritten};
use crate::field_error::FieldErrors;
use crate::resource::{Declaration, Resource, Subresource, Target};
use crate::table::{Cell, Column, age, first_and_more};

/// The default target CPU utilization, as a percentage of the pods' requests.
const CPU_PERCENT: i32 = 80;
/// How many metrics a table cell shows.
const SHOWN: usize = 2;

/// The parts of the declaration that all versions share.
pub(super) fn declare(declaration: Declaration) -> Declaration {
    declaration.short_names(&["hpa"]).in_category_all().subresources(&[Subresource::STATUS])
}

impl Resource for HorizontalPodAutoscaler {
    fn declaration() -> Declaration {
        declare(Declaration::of::<Self>("horizontalpodautoscaler"))
    }

    fn set_defaults(&mut self) {
        self.spec.min_replicas.get_or_insert(1);
        if self.spec.metrics.as_ref().is_none_or(|metrics| metrics.is_empty()) {
            self.spec.metrics = Some(vec![cpu(CPU_PERCENT)]);
        }
        if let Some(behavior) = &mut self.spec.behavior {
            behavior::set_defaults(behavior);
        }
        self.status.get_or_insert_default();
    }

    fn prepare_create(&mut self) {
        self.status = Some(HorizontalPodAutoscalerStatus::default());
    }

    fn prepare_update(&mut self, old: &Self, target: Target) {
        keep_unwritten(target, (&mut self.spec, &old.spec), (&mut self.status, &old.status));
    }

    fn validate(&self, errors: &mut FieldErrors) {
        let spec = &self.spec;
        let least = spec.min_replicas.unwrap_or(1);
        if least < 1 {
            let detail = "must be greater than or equal to 1";
            errors.invalid(&SPEC.child("minReplicas"), least, detail);
        }
        if spec.max_replicas < 1 {
            errors.invalid(&SPEC.child("maxReplicas"), spec.max_replicas, "must be greater than 0");
        }
        if spec.max_replicas < least {
            let detail = "must be greater than or equal to `minReplicas`";
            errors.invalid(&SPEC.child("maxReplicas"), spec.max_replicas, detail);
        }
        metric::reference(&spec.scale_target_ref, &SPEC.child("scaleTargetRef"), errors);
        let list = SPEC.child("metrics");
        for (index, metric) in spec.metrics.iter().flatten().enumerate() {
            metric::validate(metric, &list.index(index), errors);
        }
        if let Some(behavior) = &spec.behavior {
            behavior::validate(behavior, &SPEC.child("behavior"), errors);
        }
    }

    fn columns() -> Vec<Column> {
        vec![
            Column::NAME,
            Column::text("Reference", "The scale target."),
            Column::text("Targets", "Current and target values of the metrics."),
            Column::text("MinPods", "Minimum number of replicas."),
            Column::integer("MaxPods", "Maximum number of replicas."),
            Column::integer("Replicas", "Current number of pods."),
            Column::AGE,
        ]
    }

    fn cells(&self, now: Timestamp) -> Vec<Cell> {
        let (spec, status) = (&self.spec, self.status.as_ref());
        let target = &spec.scale_target_ref;
        vec![
            Cell::from(self.metadata.name.as_deref()),
            Cell::from(format!("{}/{}", target.kind, target.name)),
            Cell::from(targets(self)),
            Cell::from(spec.min_replicas.map_or_else(|| "<unset>".to_owned(), |least| least.to_string())),
            Cell::from(spec.max_replicas),
            Cell::from(status.and_then(|status| status.current_replicas).unwrap_or(0)),
            Cell::from(age(self.metadata.creation_timestamp.as_ref(), now)),
        ]
    }
}

/// The metric for a target CPU utilization.
pub(super) fn cpu(percent: i32) -> MetricSpec {
    let target = MetricTarget {
        type_: "Utilization".to_owned(),
        average_utilization: Some(percent),
        ..MetricTarget::default()
    };
    MetricSpec {
        type_: "Resource".to_owned(),
        resource: Some(ResourceMetricSource { name: "cpu".to_owned(), target }),
        ..MetricSpec::default()
    }
}

/// Formats each metric as `name: current/target`.
fn targets(autoscaler: &HorizontalPodAutoscaler) -> String {
    let status = autoscaler.status.as_ref();
    let current = |name: &str| -> Option<&MetricValueStatus> {
        let all = status?.current_metrics.as_ref()?;
        all.iter()
            .find_map(|own| own.resource.as_ref().filter(|own| own.name == name))
            .map(|own| &own.current)
    };
    let shown = autoscaler.spec.metrics.iter().flatten().map(|metric| match &metric.resource {
        Some(resource) => {
            let current = current(&resource.name);
            let (is, wanted) = match resource.target.average_utilization {
                Some(percent) => (
                    current.and_then(|own| own.average_utilization).map(|own| format!("{own}%")),
                    format!("{percent}%"),
                ),
                None => (
                    current.and_then(|own| own.average_value.clone()).map(|own| own.0),
                    resource.target.average_value.clone().unwrap_or_default().0,
                ),
            };
            format!("{}: {}/{wanted}", resource.name, is.as_deref().unwrap_or("<unknown>"))
        }
        None => "<unknown>".to_owned(),
    });
    let shown: Vec<String> = shown.collect();
    let shown: Vec<&str> = shown.iter().map(String::as_str).collect();
    if shown.is_empty() { "<none>".to_owned() } else { first_and_more_spaced(&shown) }
}

fn first_and_more_spaced(items: &[&str]) -> String {
    first_and_more(items, SHOWN).replace(',', ", ")
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::testing::{check_invalid, check_row, create};

    #[test]
    fn an_autoscaler_is_checked_and_is_a_row() {
        check_invalid::<HorizontalPodAutoscaler>(
            "{metadata: {name: a}, spec: {minReplicas: 0, metrics: [{type: Resource}, {type: Mood}]}}",
            expect![[r#"
                spec.minReplicas: Invalid value: 0: must be greater than or equal to 1
                spec.maxReplicas: Invalid value: 0: must be greater than 0
                spec.scaleTargetRef.kind: Required value
                spec.scaleTargetRef.name: Required value
                spec.metrics[0].resource: Required value: must populate information for the given metric source
                spec.metrics[1].type: Unsupported value: "Mood": supported values: "ContainerResource", "External", "Object", "Pods", "Resource""#]],
        );
        check_invalid::<HorizontalPodAutoscaler>(
            "{metadata: {name: a}, spec: {maxReplicas: 2, scaleTargetRef: {kind: Deployment, name: a}, metrics: [
                {type: Resource, resource: {name: cpu, target: {type: Utilization}}}], behavior: {
                scaleUp: {stabilizationWindowSeconds: 4000, selectPolicy: Most, policies: []},
                scaleDown: {policies: [{type: Pods, value: 0, periodSeconds: 1801}]}}}}",
            expect![[r#"
                spec.metrics[0].resource.target.averageUtilization: Required value: must set either a target raw value or a target utilization
                spec.behavior.scaleUp.stabilizationWindowSeconds: Invalid value: 4000: must be less than or equal to 3600
                spec.behavior.scaleUp.selectPolicy: Unsupported value: "Most": supported values: "Disabled", "Max", "Min"
                spec.behavior.scaleDown.policies[0].value: Invalid value: 0: must be greater than zero
                spec.behavior.scaleDown.policies[0].periodSeconds: Invalid value: 1801: must be less than or equal to 1800"#]],
        );
        let behavior =
            "{metadata: {name: a}, spec: {maxReplicas: 2, scaleTargetRef: {kind: Deployment, name: a},
            behavior: {scaleDown: {selectPolicy: Disabled}}}}";
        let filled = create::<HorizontalPodAutoscaler>(behavior).unwrap();
        let filled = filled.get::<HorizontalPodAutoscaler>().unwrap().spec.behavior.clone().unwrap();
        let (up, down) = (filled.scale_up.unwrap(), filled.scale_down.unwrap());
        assert_eq!((up.policies.unwrap().len(), up.stabilization_window_seconds), (2, Some(0)));
        assert_eq!((down.policies.unwrap().len(), down.select_policy.as_deref()), (1, Some("Disabled")));
        let web = "{metadata: {name: web}, spec: {maxReplicas: 9, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}}}";
        check_row::<HorizontalPodAutoscaler>(
            create::<HorizontalPodAutoscaler>(web).unwrap().as_ref(),
            expect![[r#"
                Name: "web"
                Reference: "Deployment/web"
                Targets: "cpu: <unknown>/80%"
                MinPods: "1"
                MaxPods: 9
                Replicas: 0
                Age: "0s""#]],
        );
    }
}
