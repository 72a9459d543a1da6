//! The paths and names under which `isopod-node` 0.1 exported what now lives in the crates below it.
//!
//! New code imports from those crates.
#![expect(missing_docs, reason = "the modules hold only re-exports, which carry their own documentation")]

pub mod agent {
    pub use isopod_agent::agent::Agent;
    pub use isopod_agent::handle::{AgentHandle as Ask, AgentInbox as Asked, channel as questions};

    pub mod addresses {
        pub use isopod_agent::addresses::Addresses;
    }

    pub mod backoff {
        pub use isopod_node_pod::backoff::{Backoff, in_words};
    }

    pub mod env {
        pub use isopod_node_pod::env::{
            EnvError, Host, Inputs, Link, LinkPort, Objects, Reference, environment, links, mentioned,
            references,
        };
    }

    pub mod events {
        pub use isopod_node_client::events::{EventWriter, Events, Kind};
    }

    pub mod leave {
        pub use isopod_agent::agent::shutdown::ShutdownMode as Leave;
    }

    pub mod plan {
        pub use isopod_agent::plan::{Action, Plan, StopCause, crash_wait, plan};
    }

    pub mod pod {
        pub use isopod_node_pod::state::{
            Blocked, Cause, ContainerState, Failure, Phase, PodState, RestartPolicy, Role, Running, Slot,
            TargetContainer as Beside, Termination, WaitingReason, each_container, spec,
        };
    }

    pub mod services {
        pub use isopod_agent::services::{Links, ServiceWatch, Services};
    }

    pub mod sources {
        pub use isopod_node_volumes::sources::{ROOT_CA, Sources};
    }

    pub mod start {
        pub use isopod_agent::start::{Request, StartError as Refused, Started, Starter, ports};
        pub use isopod_node_pod::identity::{identity, pod_ref};
    }

    pub mod workload {
        pub use isopod_agent::workload::Workload;
    }
}

pub mod client {
    pub use isopod_node_client::{
        ApiClient, CertResolver as Shown, Identity, InProcessApi as Beside, ResponseBody as Answer,
        ServerList, TlsError, api_client,
    };
}

pub mod docker {
    pub use isopod_docker::{
        Cgroup, Choice, Container, ContainerSpec as Wanted, DEFAULT_SOCKET, Docker, DockerError, Found,
        Limits, Run, Sandbox,
    };
    pub use isopod_images::daemon::{Image, PullError};
    pub use isopod_node_pod::exec::Exec;
}

pub mod health {
    pub use isopod_agent::health::{Health, Shared};
}

pub mod images {
    pub use isopod_images::{
        CLUSTER_REGISTRY, Config, Credentials, CredentialsError, Image, ImageError, Images, PullPolicy,
        Ready, Timeouts as Patience, check_name, registry_of,
    };
}

pub mod known {
    pub use isopod_node_client::persist::{PersistFn as Keep, PersistedState as Known};
}

pub mod local {
    pub use isopod_node_net::body::{Body, BoxError, empty_body, full_body};
    pub use isopod_node_net::local::{
        CallError, Caller, Connected, DatagramPort, HttpHandler, Listening, LocalPods, NetNsGuard as Housing,
        Outbound, OutboundError, PodIdentity, Port, Receiving as Taking, Registration,
    };
}

pub mod logs {
    pub use isopod_node_pod::logs::{
        Flusher, LogSink, LogStream, Logs, OptionsError, PodRef, ReadError, ReadOptions, Selection, Stream,
        Tap, Writer,
    };
}

pub mod machine {
    pub use isopod_node_pod::machine::Machine;
}

pub mod names {
    pub use isopod_proxy::names::{CLUSTER_DOMAIN, Directory, Lookup, lookup};
}

pub mod namespace {
    pub use isopod_node_net::netns::{HostRoutes, LOCALHOST, NetNs as Namespace};
}

pub mod pressure {
    pub use isopod_agent::pressure::{Config, ParseError, Thresholds};
}

pub mod probe {
    pub use isopod_agent::probe::{Declared, Finding, Prober, Purpose, Target, declared};
}

pub mod proxy {
    pub use isopod_node_net::listener::Sharing;
    pub use isopod_node_net::range::{InvalidRange, Range};
    pub use isopod_proxy::{Config, Error, Handle, Proxy};
}

pub mod register {
    pub use isopod_agent::registration::{NodeInfo as Facts, Registration};
}

pub mod status {
    pub use isopod_agent::status::{patch, pod_status};
}

pub mod streams {
    pub use isopod_node_pod::consoles::Consoles;
}

pub mod traffic {
    pub use isopod_node_net::traffic::{Stream, Traffic, TrafficTotals as Carried};
}

pub mod usage {
    pub use isopod_agent::usage::Usage;
    pub use isopod_node_pod::stats::Counts;
}

pub mod volumes {
    pub use isopod_node_pod::mount::PinnedPath as Held;
    pub use isopod_node_volumes::{
        Claims, DirectoryUsage as Taken, FOLDER, LimitExceeded as Outgrown, MessageFile,
        MountSupport as Takes, Refresher, VolumeError, Volumes,
    };
}

pub mod runtime {
    pub use isopod_node_pod::mount::LazyFill as Filling;
    pub use isopod_wasm::*;
}

/// Callers match and build these exhaustively, so a new variant or field would stop them from compiling.
#[cfg(test)]
#[expect(dead_code, reason = "compiling is the check")]
fn shapes(error: &crate::run::Error, container: &agent::pod::ContainerState) {
    use crate::run::Error as E;

    let (E::Server { .. }
    | E::PodRange { .. }
    | E::Tls(_)
    | E::Data { .. }
    | E::Proxy(_)
    | E::Docker(_)
    | E::NodeServer(_)
    | E::Register(_)
    | E::Ended { .. }) = error;
    let agent::pod::ContainerState {
        name: _,
        role: _,
        phase: _,
        restarts: _,
        last: _,
        image_id: _,
        started: _,
        ready: _,
        unhealthy: _,
        unhealthy_grace: _,
        prepared: _,
        outdated: _,
        resumes: _,
        recalled: _,
        crashes: _,
        pulls: _,
    } = container;
}
