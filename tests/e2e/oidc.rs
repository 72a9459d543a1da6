//! Users sign in with the ID tokens of an OpenID Connect provider (docs/access.md).

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Command, Stdio};

use isopod_tests::command::{Running, python};
use isopod_tests::control_plane::{ControlPlane, Server, StartMode};
use isopod_tests::eventually;
use isopod_tests::lan::succeeded;

use super::audit::await_event;

#[test]
fn id_tokens_name_users_and_groups_through_key_changes_and_outages() {
    let directory = tempfile::tempdir().unwrap();
    let mut command = Command::new(python());
    command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/python/oidc_provider.py")).arg(directory.path());
    let mut provider = Running(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
    let mut input = provider.0.stdin.take().unwrap();
    let mut lines = BufReader::new(provider.0.stdout.take().unwrap()).lines().map(Result::unwrap);
    let issuer = lines.next().expect("the provider starts");
    let mut sign = |algorithm: &str, key: &str, claims: &str| {
        writeln!(input, "{algorithm} {key} {claims}").unwrap();
        lines.next().expect("the provider signs")
    };

    let log = directory.path().join("audit.log");
    let flags = format!(
        "--oidc-issuer-url={issuer} --oidc-client-id=isopod --oidc-ca-file={} --oidc-groups-claim=groups \
         --oidc-groups-prefix=id: --oidc-signing-algs=RS256,RS512,PS256,ES256,ES384 --audit-log-path={}",
        directory.path().join("ca.crt").display(),
        log.display()
    );
    let split = |flags: &str| flags.split(' ').map(str::to_owned).collect();
    let insecure = StartMode::InitWith(split(&flags.replace("https://", "http://")));
    assert!(
        Server::start(&directory.path().join("refused"), &insecure)
            .err()
            .unwrap()
            .contains("not an https URL")
    );
    let plane = ControlPlane::init(split(&flags));
    let server = &plane.servers[0];
    server.kubectl(&["create", "rolebinding", "dev", "--clusterrole=view", "--group=id:dev"]).ok();
    let (url, ca) = (format!("https://{}", server.api()), server.data_dir().join("pki/ca.crt"));
    let kubectl = |token: &str, args: &[&str]| {
        let connection =
            ["--kubeconfig=/dev/null", "-s", &url, "--certificate-authority", ca.to_str().unwrap()];
        server.kubectl(&[&connection[..], &["--token", token], args].concat())
    };
    let list = |token: &str| kubectl(token, &["get", "--raw", "/api/v1/namespaces/default/pods"]);

    let dev = r#"{"groups": ["dev"]}"#;
    let keys = [("RS256", "rsa"), ("RS512", "rsa"), ("PS256", "rsa"), ("ES256", "p256"), ("ES384", "p384")];
    let tokens = keys.map(|(algorithm, key)| sign(algorithm, key, dev));
    for token in &tokens {
        eventually("the token is accepted", || succeeded(list(token)));
    }
    let user = format!("{issuer}#42");
    assert_eq!(kubectl(&tokens[0], &["auth", "whoami", "-o", "jsonpath={..username}"]).ok(), user);
    await_event(&log, &[("/user/username", user.as_str()), ("/user/groups/0", "id:dev")]);
    assert!(list(&sign("RS256", "rsa", "{}")).err().contains("Forbidden"));
    let (signed, _) = tokens[0].rsplit_once('.').unwrap();
    for token in [
        sign("RS256", "rsa", r#"{"exp": 1}"#),
        sign("RS256", "rsa", r#"{"aud": "other"}"#),
        sign("RS256", "rsa", r#"{"iss": "https://other.invalid"}"#),
        sign("RS384", "rsa", dev),
        sign("none", "none", dev),
        sign("ES256", "unpublished", dev),
        format!("{signed}.{}", tokens[1].rsplit_once('.').unwrap().1),
    ] {
        assert!(list(&token).err().contains("Unauthorized"), "{token}");
    }
    await_event(&log, &[("/responseStatus/reason", "Unauthorized")]);

    let rotated = sign("ES256", "next", dev);
    eventually("a new key is fetched", || succeeded(list(&rotated)));
    drop(provider);
    list(&rotated).ok();
}
