//! Targets for the head of an API request: path, query, media types, continue tokens and bearer tokens.

use std::sync::LazyLock;

use isopod_apiserver::api::fuzz;
use isopod_auth::tokens::{ISSUER, SigningKey, Tokens};
use serde_json::json;

use crate::{Bound, Target, text, texts};

const SMALL: Bound = Bound { factor: 64, base: 1 << 20 };

const PATHS: &[&str] = &[
    "/api/v1/namespaces/default/pods/web-1/log",
    "/apis/apps/v1/namespaces/a/deployments/b%2Fc/scale/x/y",
    "/openapi/v3/apis/apps/v1",
    "/readyz/poststarthook%00",
    "//a/../b/%ff",
];
const QUERIES: &[&str] = &[
    "labelSelector=a%3Db&fieldSelector=metadata.name%3Dx&limit=500&watch=1&timeout=1m30s",
    "resourceVersion=12&resourceVersionMatch=NotOlderThan&sendInitialEvents=true&allowWatchBookmarks=t",
    "pretty&dryRun=All&dryRun=All&fieldManager=a&timeoutSeconds=-1&continue=abc",
    "timeout=99999999999999999999h1ms",
];
const MEDIA_TYPES: &[&str] = &[
    "application/json;as=Table;v=v1;g=meta.k8s.io,application/json;q=0.9, */*;q=0.1",
    "application/vnd.kubernetes.protobuf;stream=watch, application/json;charset=utf-8",
    "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1;profile=\"a,b\"",
];
const CONTINUE_TOKENS: &[&str] = &[
    "eyJ2IjoibWV0YS5rOHMuaW8vdjEiLCJydiI6MTIsInN0YXJ0IjoiZGVmYXVsdC93ZWIifQ",
    "eyJ2IjoibWV0YS5rOHMuaW8vdjEiLCJydiI6LTEsInN0YXJ0IjoiIn0=",
    "e30",
];

pub(crate) const TARGETS: &[Target] = &[
    Target { name: "paths", seeds: || texts(PATHS), bound: SMALL, parse: |input| text(input, fuzz::path) },
    Target {
        name: "queries",
        seeds: || texts(QUERIES),
        bound: SMALL,
        parse: |input| text(input, fuzz::query),
    },
    Target {
        name: "media-types",
        seeds: || texts(MEDIA_TYPES),
        bound: SMALL,
        parse: |input| text(input, fuzz::media_type),
    },
    Target {
        name: "continue-tokens",
        seeds: || texts(CONTINUE_TOKENS),
        bound: SMALL,
        parse: |input| text(input, fuzz::continue_token),
    },
    Target {
        name: "bearer-tokens",
        seeds: || texts(&[&SIGNED.1, "a.b.c", "e30.e30.e30", "..", "eyJhbGciOiJub25lIn0.e30."]),
        bound: SMALL,
        parse: |input| text(input, bearer_token),
    },
];

/// A verifier, and the only token that it has signed.
static SIGNED: LazyLock<(Tokens, String)> = LazyLock::new(|| {
    let claims = json!({
        "aud": [ISSUER], "exp": 2000, "iat": 1000, "nbf": 1000, "iss": ISSUER, "jti": "id",
        "sub": "system:serviceaccount:shop:robot",
        "kubernetes.io": {"namespace": "shop", "serviceaccount": {"name": "robot", "uid": "u"}},
    });
    let tokens = Tokens::new(SigningKey::generate().expect("a fresh key"));
    let token = tokens.sign(&serde_json::from_value(claims).expect("the claims are valid"));
    (tokens, token)
});

fn bearer_token(input: &str) -> bool {
    let (tokens, signed) = &*SIGNED;
    let is_accepted = tokens.verified(input).is_ok();
    assert_eq!(is_accepted, input == signed, "{input}");
    is_accepted
}
