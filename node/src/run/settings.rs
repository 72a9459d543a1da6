//! Parses the strings in a node's configuration into the types that its components need.

use http::Uri;
use isopod_node_client::Identity;
use isopod_node_net::range::Range;

use super::{Config, Error};

pub(super) fn servers(text: &str) -> Result<Vec<Uri>, Error> {
    let server = |text: &str| {
        let uri =
            text.trim().parse::<Uri>().ok().filter(|uri| uri.scheme().is_some() && uri.host().is_some());
        uri.ok_or_else(|| Error::Server { text: text.to_owned() })
    };
    text.split(',').map(server).collect()
}

pub(super) fn client_identity(config: &Config) -> Identity {
    Identity {
        certificate_pem: config.client_certificate_pem.clone(),
        key_pem: config.client_key_pem.clone(),
    }
}

pub(super) fn server_identity(config: &Config) -> Identity {
    Identity {
        certificate_pem: config.server_certificate_pem.clone(),
        key_pem: config.server_key_pem.clone(),
    }
}

pub(super) fn pod_range(text: &str) -> Result<Range, Error> {
    text.parse().map_err(|_| Error::PodRange { text: text.to_owned() })
}
