//! ComponentStatus: the health of a control plane component. Scripts that predate `/readyz` use it.
//!
//! Columns: `pkg/printers/internalversion`.

use k8s_openapi::api::core::v1::{ComponentCondition, ComponentStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::jiff::Timestamp;

use crate::resource::{Declaration, Origin, Resource};
use crate::table::{Cell, Column};

const HEALTHY: &str = "Healthy";

/// Builds the status of a component.
pub fn of(name: &str, is_healthy: bool) -> ComponentStatus {
    let (status, message, error) = match is_healthy {
        true => ("True", Some("ok"), None),
        false => ("False", None, Some("see the log of this member")),
    };
    let condition = ComponentCondition {
        type_: HEALTHY.to_owned(),
        status: status.to_owned(),
        message: message.map(str::to_owned),
        error: error.map(str::to_owned),
    };
    ComponentStatus {
        metadata: ObjectMeta { name: Some(name.to_owned()), ..ObjectMeta::default() },
        conditions: Some(vec![condition]),
    }
}

impl Resource for ComponentStatus {
    fn declaration() -> Declaration {
        Declaration {
            origin: Origin::Checked,
            verbs: &["get", "list"],
            deprecation: Some("v1 ComponentStatus is deprecated in v1.19+".to_owned()),
            ..Declaration::of::<Self>("componentstatus").short_names(&["cs"])
        }
    }

    fn columns() -> Vec<Column> {
        vec![
            Column::NAME,
            Column::text("Status", "Whether the component is healthy."),
            Column::text("Message", "The component's status message."),
            Column::text("Error", "The health check's error."),
        ]
    }

    fn cells(&self, _now: Timestamp) -> Vec<Cell> {
        let found = self.conditions.iter().flatten().find(|condition| condition.type_ == HEALTHY);
        let status = match found.map(|condition| condition.status.as_str()) {
            Some("True") => HEALTHY,
            Some("False") => "Unhealthy",
            _ => "Unknown",
        };
        let text = |text: Option<&String>| Cell::from(text.map_or("", String::as_str));
        vec![
            Cell::from(self.metadata.name.as_deref()),
            Cell::from(status),
            text(found.and_then(|condition| condition.message.as_ref())),
            text(found.and_then(|condition| condition.error.as_ref())),
        ]
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::resource::Typed;
    use crate::testing::check_row;

    #[test]
    fn a_part_is_healthy_or_says_where_to_look() {
        check_row::<ComponentStatus>(
            &Typed(of("store", true)),
            expect![[r#"
            Name: "store"
            Status: "Healthy"
            Message: "ok"
            Error: """#]],
        );
        check_row::<ComponentStatus>(
            &Typed(of("store", false)),
            expect![[r#"
            Name: "store"
            Status: "Unhealthy"
            Message: ""
            Error: "see the log of this member""#]],
        );
    }
}
