//! Tests of the DNS server for pods.

use hickory_proto::op::{Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};

use super::*;

/// The response as text: each record's data, sorted, then a bar and the additional records.
async fn asked(cluster: &Cluster, name: &str, kind: RecordType) -> String {
    let name = Name::from_ascii(name).unwrap();
    let answer = cluster.out.records(&cluster.identity(9), Query::query(name, kind)).await;
    let texts = |records: &[hickory_proto::rr::Record]| {
        let mut texts: Vec<String> = records.iter().map(|record| record.data.to_string()).collect();
        texts.sort_unstable();
        texts.join(", ")
    };
    match answer.code {
        ResponseCode::NoError if answer.additionals.is_empty() => texts(&answer.records),
        ResponseCode::NoError => format!("{} | {}", texts(&answer.records), texts(&answer.additionals)),
        code => code.to_string(),
    }
}

#[tokio::test]
async fn the_names_of_the_cluster_have_the_records_of_its_specification() {
    let cluster = Cluster::start().await;
    let (web, db) = (cluster.pod_addr(40), [cluster.pod_addr(1), cluster.pod_addr(2)]);
    let ports = json!([{"name": "http", "port": 80}, {"name": "dns", "port": 53, "protocol": "UDP"}]);
    cluster.apply(service_of_spec("web", json!({"clusterIP": web, "ports": ports})));
    let headless = json!({"clusterIP": "None", "ports": [{"name": "sql", "port": 5432}]});
    cluster.apply(service_of_spec("db", headless));
    cluster.apply(service_of_spec("away", json!({"type": "ExternalName", "externalName": "db.example.com"})));
    cluster.apply(service_of_spec(
        "near",
        json!({"type": "ExternalName", "externalName": "web.shop.svc.cluster.local"}),
    ));
    let mut named = here(db[0]);
    named["hostname"] = json!("db-0");
    let mut of_db: Value = serde_json::to_value(slice("db", 5433, vec![named, here(db[1])])).unwrap();
    of_db["ports"][0]["name"] = json!("sql");
    cluster.slices.send(Event::Apply(serde_json::from_value(of_db).unwrap())).unwrap();
    eventually("the cluster is known", || {
        let routes = cluster.path.routes();
        routes.services().count() == 4 && routes.service("shop", "db").is_some_and(|db| db.hosts.len() == 2)
    })
    .await;

    let spelled = |addr: IpAddr| addr.to_string().replace('.', "-");
    let arpa = |addr: IpAddr| {
        let IpAddr::V4(addr) = addr else { unreachable!() };
        let [a, b, c, d] = addr.octets();
        format!("{d}.{c}.{b}.{a}.in-addr.arpa.")
    };
    let second = format!("{}.db.shop.svc.cluster.local.", spelled(db[1]));
    use RecordType::{A, AAAA, CNAME, PTR, SRV};
    let table = [
        ("web.shop.svc.cluster.local.".to_owned(), A, web.to_string()),
        ("WEB.shop.svc.cluster.local.".to_owned(), A, web.to_string()),
        ("web.shop.svc.cluster.local.".to_owned(), AAAA, String::new()),
        ("cart.shop.svc.cluster.local.".to_owned(), A, "Non-Existent Domain".to_owned()),
        ("db.shop.svc.cluster.local.".to_owned(), A, format!("{}, {}", db[0], db[1])),
        ("db-0.db.shop.svc.cluster.local.".to_owned(), A, db[0].to_string()),
        (second.clone(), A, db[1].to_string()),
        (format!("{}.shop.pod.cluster.local.", spelled(db[0])), A, db[0].to_string()),
        (
            "_http._tcp.web.shop.svc.cluster.local.".to_owned(),
            SRV,
            format!("0 100 80 web.shop.svc.cluster.local. | {web}"),
        ),
        (
            "_dns._udp.web.shop.svc.cluster.local.".to_owned(),
            SRV,
            format!("0 100 53 web.shop.svc.cluster.local. | {web}"),
        ),
        ("_dns._tcp.web.shop.svc.cluster.local.".to_owned(), SRV, "Non-Existent Domain".to_owned()),
        (
            "_sql._tcp.db.shop.svc.cluster.local.".to_owned(),
            SRV,
            format!("0 100 5433 {second}, 0 100 5433 db-0.db.shop.svc.cluster.local. | {}, {}", db[0], db[1]),
        ),
        (arpa(web), PTR, "web.shop.svc.cluster.local.".to_owned()),
        (arpa(db[0]), PTR, "db-0.db.shop.svc.cluster.local.".to_owned()),
        (arpa(db[1]), PTR, second),
        ("near.shop.svc.cluster.local.".to_owned(), A, format!("{web}, web.shop.svc.cluster.local.")),
        ("away.shop.svc.cluster.local.".to_owned(), CNAME, "db.example.com.".to_owned()),
        // No egress rule allows resolving these.
        ("away.shop.svc.cluster.local.".to_owned(), A, "db.example.com.".to_owned()),
        ("example.com.".to_owned(), A, "Non-Existent Domain".to_owned()),
        ("example.com.".to_owned(), RecordType::TXT, "Non-Existent Domain".to_owned()),
        (arpa([192, 0, 2, 1].into()), PTR, "Non-Existent Domain".to_owned()),
    ];
    for (name, kind, expected) in table {
        assert_eq!(asked(&cluster, &name, kind).await, expected, "{name} {kind}");
    }
}
