//! Every path that a release made public. This file stops compiling if one is lost.

#![expect(unused_imports, reason = "the imports are the check")]

use crate::KUBERNETES_VERSION as _;
use crate::admission::{InvalidRange as _, Policy as _, ServiceRange as _};
use crate::api::{
    Api as _, BoxError as _, Build as _, Config as _, NodeApi as _, NodeUnreachable as _, RequestBody as _,
    ResponseBody as _, Times as _, handle as _,
};
use crate::bootstrap::Config as _;
use crate::controllers::{EvictionRates as _, NodeConfig as _};
use crate::leader::{Config as _, Singletons as _};
use crate::membership::folder::{Error as _, Folder as _, RestoreError as _, restore as _};
use crate::membership::join::{Error as _, join as _, join_as_node as _};
use crate::membership::local::LocalNodes as _;
use crate::membership::protocol::{
    Done as _, HandOver as _, JOIN as _, JoinAnswer as _, JoinRequest as _, LEADER as _, Link as _,
    MEMBERS as _, MemberList as _, MemberRole as _, MemberState as _, MemberView as _, NODES as _,
    NodeAnswer as _, NodeRequest as _, RenewalAnswer as _, RenewalRequest as _, SNAPSHOT as _, VERSION as _,
    advice as _,
};
use crate::membership::ranges::{
    AddressPlan as _, DEFAULT_SERVICE_CIDR as _, Owner as _, PREFIX_MAX as _, PodRange as _, RangeError as _,
    parse as _,
};
use crate::membership::record::{Record as _, Standing as _};
use crate::membership::token::{
    AuthorityHash as _, Credential as _, Described as _, JoinToken as _, NAME_PREFIX as _, NAMESPACE as _,
    NotAToken as _, Refused as _, Role as _, SECRET_TYPE as _, check as _, describe as _, secret as _,
};
use crate::objects::{
    Binding as _, DeleteOptions as _, Objects as _, Policy as _, Propagation as _, try_decode as _,
};
use crate::peers::{Admission as _, Inbound as _, PeerStatus as _, Peers as _};
use crate::registry::{
    Asked as _, Body as _, BoxError as _, Digest as _, Limits as _, MANIFEST_BYTES_MAX as _, Nobody as _,
    OpenError as _, Others as _, OverTls as _, Registry as _, RepositoryName as _, denied as _,
};
use crate::run::{
    Began as _, Beginning as _, Beside as _, Config as _, KUBECONFIG_FILE as _, Limits as _, Member as _,
    Options as _, RunError as _, Saved as _, StartError as _, Timing as _, inspect as _,
};
use crate::security::access::Access as _;
use crate::security::authorize::{Attributes as _, Decision as _, ResourceAttributes as _};
use crate::security::ca::{
    CertificateAuthority as _, Error as _, IssuedCertificate as _, LIFE as _, Subject as _, peer_name as _,
    write_private as _,
};
use crate::security::identity::{
    ANONYMOUS as _, AUTHENTICATED as _, Identity as _, MASTERS as _, MEMBERS as _, NODES as _,
    SERVICE_ACCOUNTS as _, UNAUTHENTICATED as _, service_account_user as _,
};
use crate::security::kubeconfig::{CONTEXT as _, render as _};
use crate::security::tls::{
    API_NAME as _, API_NAMES as _, Error as _, Own as _, PeerTls as _, client as _, peers as _,
    pinned_client as _, server as _,
};
use crate::security::tokens::SigningKey as _;
use crate::security::{
    Access as _, Attributes as _, CertificateAuthority as _, Decision as _, Identity as _,
    IssuedCertificate as _, ResourceAttributes as _, SigningKey as _,
};

/// Callers match these exhaustively, so a new variant would stop them from compiling.
#[expect(dead_code, reason = "compiling is the check")]
fn variants(error: &crate::run::StartError, target: isopod_spec::resource::Target) {
    use isopod_spec::resource::Target as T;

    use crate::run::StartError as E;

    let (E::NobodyHome { .. }
    | E::NobodyToAsk { .. }
    | E::Recover(_)
    | E::NotAlone { .. }
    | E::OtherRange { .. }
    | E::OtherFirstAddress { .. }
    | E::StoreLost { .. }
    | E::Folder(_)
    | E::Join(_)
    | E::ServiceRange(_)
    | E::Store(_)
    | E::Certificates(_)
    | E::Tls(_)
    | E::Registry(_)
    | E::Listen { .. }
    | E::Unspecified { .. }
    | E::Advertise { .. }) = error;
    let (T::Main | T::Status | T::Scale | T::Binding | T::Finalize | T::EphemeralContainers | T::Approval) =
        target;
}
