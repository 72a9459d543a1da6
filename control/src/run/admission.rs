//! Assembles a member's admission chain. `isopod_storage::objects::chain` has the order of its steps.

use isopod_auth::Access;
use isopod_storage::admission::Plugin;
use isopod_storage::objects::Objects;
use isopod_storage::objects::chain::Chain;

use super::Options;
use crate::pod_security::PodSecurity;

/// Makes every write through `objects` and its clones pass the chain.
pub(super) fn install(objects: &Objects, options: &Options, access: &Access) {
    objects.install(Chain { plugins: plugins(options, access), dynamic: None, quota: None });
}

/// The validating plugins, in order.
fn plugins(options: &Options, _access: &Access) -> Vec<Box<dyn Plugin>> {
    vec![Box::new(PodSecurity { defaults: options.pod_security })]
}
