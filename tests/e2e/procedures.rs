//! Runs the commands of the operations, backup, certificate and upgrade pages on three machines with the packaged files.

mod site;

use self::site::{MEMBERS, Site, blocks, sections};

const NODE_UIDS: &str = "kubectl get nodes -o jsonpath='{.items[*].metadata.uid}'";

#[test]
fn every_section_with_commands_has_a_test() {
    let source = include_str!("procedures.rs").to_owned() + include_str!("procedures/site.rs");
    for page in ["operations", "backups", "certificates", "upgrades"] {
        // That section names a test script.
        for heading in sections(page).into_keys().filter(|heading| heading != "Test an upgrade") {
            assert!(source.contains(&format!("blocks({page:?}, {heading:?})")), "{page}: {heading}");
        }
    }
}

#[test]
#[ignore = "needs root"]
fn members_are_removed_reseeded_and_replaced_and_keep_their_nodes() {
    let mut site = Site::start();
    let nodes = site.sh(1, NODE_UIDS);
    let [transfer] = blocks("operations", "Move leadership");
    site.sh(1, &transfer);
    let [remove, reset] = blocks("operations", "Remove a member");
    assert!(site.attempt(3, "sudo isopod member reset").err().contains("the member is running"));
    let wrong = site.attempt(3, "sudo isopod member reset --data-dir /var/lib/isopod").err();
    assert!(wrong.contains("use --data-dir /var/lib/isopod/server"), "{wrong}");
    site.retry(1, &remove.replace("NAME", "member-3"));
    site.sh(3, &reset);
    assert!(site.attempt(3, &reset).err().contains("holds no member"));
    site.add_member(1, 3);
    let [reseed] = blocks("operations", "Recover a member");
    site.sh(1, &reseed);
    site.check();

    // A new disk has no volume, and must not serve an empty one.
    let [save, unpack] = blocks("backups", "Volumes");
    site.sh(2, &save);
    site.install(2);
    site.add_member(1, 2);
    site.retry(1, "kubectl get events | grep 'is missing since this node rejoined'");
    site.sh(2, &unpack);
    site.sh(1, "kubectl delete pod -l app=notes-2");
    site.check();
    assert_eq!(site.sh(1, NODE_UIDS), nodes);
}

#[test]
#[ignore = "needs root"]
fn a_lost_quorum_is_recovered_and_the_others_return_with_their_volumes() {
    let mut site = Site::start();
    let [reset, force] = blocks("operations", "Recover from quorum loss");
    let refused = site.attempt(2, &force).err();
    assert!(refused.contains("the cluster has a quorum with member-1 and member-3"), "{refused}");
    // As systemd's automatic restart does.
    site.sh(2, "sudo systemctl start isopod-server");
    site.check();

    for host in [1, 3] {
        site.power_off(host);
        site.boot(host);
        site.sh(host, &reset);
    }
    site.sh(2, &force);
    [1, 3].into_iter().for_each(|host| site.add_member(2, host));
    site.check();
}

#[test]
#[ignore = "needs root"]
fn a_backup_is_restored_on_surviving_and_on_empty_machines() {
    let mut site = Site::start();
    let [backup] = blocks("backups", "Backups");
    let [save_volumes, unpack_volumes] = blocks("backups", "Volumes");
    let [reset, restore] = blocks("backups", "Restore");
    site.sh(1, &format!("echo secret >passphrase\n{backup}\nkubectl create configmap later"));
    assert!(site.attempt(1, &restore).err().contains("set its state aside with `isopod member reset`"));
    let restore_on_first = |site: &Site| {
        site.sh(1, &restore);
        [2, 3].into_iter().for_each(|host| site.add_member(1, host));
        site.check();
        assert!(site.attempt(2, "kubectl get configmap later").err().contains("NotFound"));
    };
    for host in MEMBERS {
        site.sh(host, &format!("{reset}\n{save_volumes}"));
    }
    restore_on_first(&site);

    for host in MEMBERS {
        site.install(host);
        site.sh(host, &unpack_volumes);
    }
    restore_on_first(&site);
}

#[test]
#[ignore = "needs root"]
fn backups_are_scheduled_and_a_snapshot_is_restored() {
    let site = Site::start();
    let [schedule] = blocks("backups", "Schedule backups");
    site.sh(1, "echo secret >/etc/isopod/passphrase; mkdir /var/lib/backups");
    site.configure(1, &schedule.replace("s3://company-backups/isopod", "/var/lib/backups"));
    // A follower waits for a quarter of the interval.
    site.configure(1, "backup-interval = '20s'");
    site.sh(1, "sudo systemctl reload isopod-server");
    site.retry(
        1,
        "set -- /var/lib/backups/*.backup; isopod backup verify $1 --passphrase-file /etc/isopod/passphrase",
    );

    let [save, restore] = blocks("backups", "Snapshots");
    let [reset, _] = blocks("backups", "Restore");
    site.sh(1, &save);
    MEMBERS.into_iter().for_each(|host| drop(site.sh(host, &reset)));
    site.sh(1, &restore.replace("FORMER-MEMBER", "/var/lib/isopod/server/former-member-*"));
    [2, 3].into_iter().for_each(|host| site.add_member(1, host));
    site.check();
}

#[test]
#[ignore = "needs root"]
fn certificates_get_new_names_a_new_ca_and_new_addresses() {
    let mut site = Site::start();
    let [names] = blocks("certificates", "Reach the API under another name");
    let [kubeconfigs] = blocks("certificates", "Get a kubeconfig");
    site.configure(1, &names);
    site.sh(1, "echo 192.0.2.1 api.example.com >/etc/hosts; sudo systemctl reload isopod-server");
    site.sh(1, &format!("unset KUBECONFIG\n{kubeconfigs}"));
    site.retry(1, "kubectl --kubeconfig admin.yaml get nodes && sudo kubectl --context production get nodes");
    assert!(site.sh(1, "kubectl --kubeconfig jane.yaml auth whoami").contains("jane"));

    let [store_key] = blocks("encryption", "Encryption at rest");
    let [rotate_key] = blocks("encryption", "Rotate a key");
    site.sh(2, &store_key);
    assert!(site.sh(2, &rotate_key).contains("in /etc/isopod/store.key"));

    let [rotate, finish] = blocks("certificates", "Rotate the CA");
    site.sh(1, &rotate);
    site.retry(1, &finish);
    site.retry(1, "! kubectl --kubeconfig jane.yaml auth whoami");
    site.check();

    let [addresses, restart] = blocks("certificates", "Recover after all members changed address");
    site.network = "198.51.100";
    for host in MEMBERS {
        site.hosts
            .sh(host, &format!("ip address flush dev eth0; ip address add 198.51.100.{host}/24 dev eth0"));
        site.power_off(host);
        site.boot(host);
        site.configure(host, &addresses);
    }
    // A start returns when the node has registered, which needs two members.
    std::thread::scope(|scope| {
        for host in MEMBERS {
            let (site, restart) = (&site, &restart);
            scope.spawn(move || site.sh(host, restart));
        }
    });
    site.check();
}

#[test]
#[ignore = "needs root"]
fn a_node_is_added_upgraded_joined_again_and_released() {
    let mut site = Site::start();
    site.install(4);
    let [token, join] = blocks("operations", "Add a node");
    let add = |site: &Site| site.sh(4, &join.replace("=TOKEN", &format!("={}", site.sh(1, &token).trim())));
    add(&site);
    site.sh(4, "[ ! -e /run/isopod-first-start.env ]");
    site.deploy(4);
    site.write_row(4);

    // The machines keep their binary; `tests/upgrade` changes it.
    let [upgrade] = blocks("upgrades", "Upgrades");
    for host in MEMBERS {
        site.sh(host, &upgrade.replace("sudo apt install", ":"));
        site.retry(host, "kubectl get --raw /readyz");
    }
    let [drain] = blocks("upgrades", "Restart a node without disruption");
    for line in drain.lines() {
        site.sh(if line.starts_with("kubectl") { 1 } else { 4 }, &line.replace("NODE", "m4"));
    }
    site.check_row(4);

    let [forget, delete] = blocks("operations", "Certificates");
    site.sh(4, &forget);
    site.sh(1, &delete.replace("NAME", "m4"));
    add(&site);
    site.check_row(4);

    let [release] = blocks("operations", "Release the pods of a lost node");
    site.power_off(4);
    site.retry(1, "kubectl get node m4 | grep NotReady");
    let (taint, delete) = release.split_once('\n').unwrap();
    site.sh(1, &taint.replace("NAME", "m4"));
    site.retry(1, "[ -z \"$(kubectl get pods -o name --field-selector spec.nodeName=m4)\" ]");
    site.sh(1, &delete.replace("NAME", "m4"));
    site.check();
}
