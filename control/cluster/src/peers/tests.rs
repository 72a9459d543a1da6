//! Tests of the transport over loopback: authentication, ordering, full queues and reconnection.

use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use isopod_auth::CertificateAuthority;
use isopod_auth::ca::{self, IssuedCertificate};
use isopod_auth::tls::{self, RenewingCertificate};
use tokio::task::JoinHandle;

use super::*;

/// Timeout for something that should happen immediately.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Records received messages, and admits every member that was not removed.
#[derive(Default)]
struct Recorder {
    messages: Mutex<Vec<(MemberId, Bytes)>>,
    removes_all: AtomicBool,
}

impl Recorder {
    fn from(&self, member: u64) -> Vec<Bytes> {
        let messages = self.messages.lock().unwrap();
        messages
            .iter()
            .filter(|(from, _)| *from == MemberId(member))
            .map(|(_, bytes)| bytes.clone())
            .collect()
    }
}

impl Inbound for Recorder {
    fn admit(&self, _: MemberId) -> Admission {
        if self.removes_all.load(Ordering::Relaxed) { Admission::Removed } else { Admission::Welcome }
    }

    fn receive(&self, from: MemberId, message: &[u8]) -> Result<(), MessageError> {
        self.messages.lock().unwrap().push((from, Bytes::copy_from_slice(message)));
        Ok(())
    }
}

/// One member's transport, which runs until it is dropped.
struct End {
    peers: Peers,
    recorder: Arc<Recorder>,
    address: SocketAddr,
    running: JoinHandle<std::io::Error>,
}

fn own(issued: Result<IssuedCertificate, ca::Error>) -> RenewingCertificate {
    let issued = issued.expect("issued");
    RenewingCertificate::new(ca::LIFE, move || Ok(issued.clone())).expect("sound")
}

impl Drop for End {
    fn drop(&mut self) {
        self.running.abort();
    }
}

impl End {
    async fn start(member: u64, authority: &CertificateAuthority, address: &str) -> End {
        let listener = TcpListener::bind(address).await.expect("a free address");
        let address = listener.local_addr().expect("bound");
        let tls = tls::peers(authority, own(authority.issue_peer(member))).expect("sound certificates");
        let peers = Peers::new(MemberId(member), tls, address.to_string());
        let recorder = Arc::new(Recorder::default());
        let running = tokio::spawn(peers.clone().run(listener, recorder.clone()));
        End { peers, recorder, address, running }
    }

    fn knows(&self, others: &[(u64, SocketAddr)]) {
        let addresses = others.iter().map(|(member, address)| (MemberId(*member), address.to_string()));
        self.peers.set_addresses(&addresses.collect());
    }

    fn status(&self) -> PeerStatus {
        self.peers.status().remove(0)
    }

    async fn stop(mut self) {
        self.running.abort();
        let ended = (&mut self.running).await;
        assert!(ended.is_err_and(|error| error.is_cancelled()));
    }
}

async fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let waiting = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, waiting).await.unwrap_or_else(|_| panic!("{what} did not happen"));
}

fn authority() -> CertificateAuthority {
    CertificateAuthority::generate().expect("a fresh key")
}

fn numbered(number: u32) -> Bytes {
    let mut message = vec![0; number as usize % 40_000];
    message.extend_from_slice(&number.to_le_bytes());
    message.into()
}

#[tokio::test]
async fn messages_arrive_whole_in_order_and_both_ways() {
    let authority = authority();
    let (one, two) =
        (End::start(1, &authority, "127.0.0.1:0").await, End::start(2, &authority, "127.0.0.1:0").await);
    one.knows(&[(1, one.address), (2, two.address)]);
    two.knows(&[(1, one.address), (2, two.address)]);
    // Far less than the queue's capacity.
    let mut sent = Vec::new();
    for number in (0..400).map(|number| number * 101) {
        sent.push(numbered(number));
        one.peers.send(MemberId(2), numbered(number));
        two.peers.send(MemberId(1), numbered(number));
    }
    eventually("all messages", || two.recorder.from(1).len() == 400 && one.recorder.from(2).len() == 400)
        .await;
    assert_eq!(two.recorder.from(1), sent);
    assert_eq!(one.recorder.from(2), sent);
    let status = one.status();
    assert!(status.connected && status.sent == 400 && status.dropped == 0, "{status:?}");
}

#[tokio::test]
async fn a_member_of_another_cluster_is_not_let_in_and_lets_nobody_in() {
    let (ours, theirs) = (authority(), authority());
    let (one, two) = (End::start(1, &ours, "127.0.0.1:0").await, End::start(2, &theirs, "127.0.0.1:0").await);
    one.knows(&[(2, two.address)]);
    two.knows(&[(1, one.address)]);
    one.peers.send(MemberId(2), Bytes::from_static(b"secret"));
    two.peers.send(MemberId(1), Bytes::from_static(b"secret"));
    // A queue is cleared after a failed connection attempt.
    eventually("both give up a message", || one.status().dropped == 1 && two.status().dropped == 1).await;
    assert!(
        one.recorder.messages.lock().unwrap().is_empty() && two.recorder.messages.lock().unwrap().is_empty()
    );
    assert!(!one.status().connected && !two.status().connected);
}

#[tokio::test]
async fn a_certificate_that_is_no_members_or_another_members_opens_nothing() {
    let authority = authority();
    let two = End::start(2, &authority, "127.0.0.1:0").await;
    // A node's certificate, for both ends.
    let node = own(authority.issue_client(&ca::Subject::node("n1")));
    let node_tls = tls::peers(&authority, node).expect("sound certificates");
    let node = Peers::new(MemberId(1), node_tls, "127.0.0.1:1".into());
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free address");
    let running = tokio::spawn(node.clone().run(listener, Arc::new(Recorder::default())));
    node.set_addresses(&BTreeMap::from([(MemberId(2), two.address.to_string())]));
    node.send(MemberId(2), Bytes::from_static(b"hello"));
    eventually("the node gives up", || node.status()[0].dropped + node.status()[0].sent > 0).await;
    // The server at member 3's address must authenticate as member 3.
    let one = End::start(1, &authority, "127.0.0.1:0").await;
    one.knows(&[(3, two.address)]);
    one.peers.send(MemberId(3), Bytes::from_static(b"hello"));
    eventually("the wrong member is not spoken to", || one.status().dropped == 1).await;
    assert!(two.recorder.messages.lock().unwrap().is_empty());
    running.abort();
}

#[tokio::test]
async fn a_peer_that_takes_nothing_costs_a_full_queue_and_hinders_no_other() {
    let authority = authority();
    let (one, three) =
        (End::start(1, &authority, "127.0.0.1:0").await, End::start(3, &authority, "127.0.0.1:0").await);
    // Accepts connections but never responds.
    let silent = TcpListener::bind("127.0.0.1:0").await.expect("a free address");
    one.knows(&[(2, silent.local_addr().expect("bound")), (3, three.address)]);
    let large = Bytes::from(vec![0; 8 << 20]);
    for _ in 0..6 {
        one.peers.send(MemberId(2), large.clone());
    }
    one.peers.send(MemberId(3), Bytes::from_static(b"hello"));
    eventually("the other gets its message", || three.recorder.from(1).len() == 1).await;
    let status = one.status();
    assert!(status.dropped_bytes >= 2 * (8 << 20), "{status:?}");
    assert!(!status.connected);
}

#[tokio::test]
async fn a_peer_that_comes_back_is_found_again_at_its_old_or_a_new_address() {
    let authority = authority();
    let (one, two) =
        (End::start(1, &authority, "127.0.0.1:0").await, End::start(2, &authority, "127.0.0.1:0").await);
    one.knows(&[(2, two.address)]);
    eventually("connected", || one.status().connected).await;
    let old = two.address;
    two.stop().await;
    eventually("the loss is noticed", || !one.status().connected).await;
    let two = End::start(2, &authority, &old.to_string()).await;
    eventually("connected again", || one.status().connected).await;
    one.peers.send(MemberId(2), Bytes::from_static(b"again"));
    eventually("a message", || two.recorder.from(1) == [Bytes::from_static(b"again")]).await;
    two.stop().await;
    // The peer advertises its new address itself.
    let two = End::start(2, &authority, "127.0.0.1:0").await;
    two.knows(&[(1, one.address)]);
    eventually("its new address is known", || one.status().address == two.address.to_string()).await;
    eventually("connected there", || one.status().connected).await;
    one.peers.send(MemberId(2), Bytes::from_static(b"moved"));
    eventually("a message", || two.recorder.from(1) == [Bytes::from_static(b"moved")]).await;
}

#[tokio::test]
async fn a_member_that_joined_unnoticed_is_answered() {
    let authority = authority();
    let (one, four) =
        (End::start(1, &authority, "127.0.0.1:0").await, End::start(4, &authority, "127.0.0.1:0").await);
    four.knows(&[(1, one.address)]);
    four.peers.send(MemberId(1), Bytes::from_static(b"heartbeat"));
    eventually("it is heard", || one.recorder.from(4).len() == 1).await;
    // This member's list of members is stale.
    one.knows(&[(1, one.address)]);
    one.peers.send(MemberId(4), Bytes::from_static(b"answer"));
    eventually("it is answered", || four.recorder.from(1).len() == 1).await;
    one.knows(&[(4, four.address)]);
    one.knows(&[(1, one.address)]);
    assert_eq!(one.peers.status(), [], "it was known, and is removed");
}

#[tokio::test]
async fn a_removed_member_is_notified() {
    let authority = authority();
    let (one, two) =
        (End::start(1, &authority, "127.0.0.1:0").await, End::start(2, &authority, "127.0.0.1:0").await);
    one.knows(&[(2, two.address)]);
    eventually("connected", || one.status().connected).await;
    two.recorder.removes_all.store(true, Ordering::Relaxed);
    one.peers.send(MemberId(2), Bytes::from_static(b"a message"));
    let reported_by = tokio::time::timeout(TIMEOUT, one.peers.removed()).await.expect("a timely notice");
    assert_eq!(reported_by, MemberId(2));
}

#[tokio::test]
async fn a_peer_that_is_forgotten_is_sent_nothing() {
    let authority = authority();
    let (one, two) =
        (End::start(1, &authority, "127.0.0.1:0").await, End::start(2, &authority, "127.0.0.1:0").await);
    one.knows(&[(2, two.address)]);
    eventually("connected", || one.status().connected).await;
    one.knows(&[]);
    one.peers.send(MemberId(2), Bytes::from_static(b"lost"));
    assert!(one.peers.status().is_empty());
    one.knows(&[(2, two.address)]);
    one.peers.send(MemberId(2), Bytes::from_static(b"found"));
    eventually("a message", || !two.recorder.from(1).is_empty()).await;
    assert_eq!(two.recorder.from(1), [Bytes::from_static(b"found")]);
}
