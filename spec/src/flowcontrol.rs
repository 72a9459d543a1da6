//! Kinds of the flowcontrol.apiserver.k8s.io group: one file each. Isopod's request fairness does not use them.

pub mod flow_schema;
pub mod priority_level_configuration;
