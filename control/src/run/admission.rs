//! Assembles a member's admission chain. `isopod_storage::objects::chain` has the order of its steps.

use isopod_admission::Admission;
use isopod_auth::Access;
use isopod_quota::Gate;
use isopod_service_client::Network;
use isopod_storage::admission::Plugin;
use isopod_storage::objects::Objects;
use isopod_storage::objects::chain::Chain;

use super::Options;
use super::image_rights::ImageRights;
use crate::pod_security::PodSecurity;

/// Makes every write through `objects` and its clones pass the chain.
pub(super) fn install(objects: &Objects, options: &Options, access: &Access, network: &Network) {
    objects.install(Chain {
        plugins: plugins(options, access),
        dynamic: Some(Box::new(Admission::new(network.clone(), access.clone()))),
        quota: Some(Box::new(Gate::new(objects.store().clone()))),
    });
}

/// The validating plugins, in order.
fn plugins(options: &Options, access: &Access) -> Vec<Box<dyn Plugin>> {
    vec![Box::new(PodSecurity { defaults: options.pod_security }), Box::new(ImageRights(access.clone()))]
}
