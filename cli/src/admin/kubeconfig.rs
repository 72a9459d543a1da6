//! `isopod kubeconfig`: issues a client certificate from a member's CA, and prints or merges a kubeconfig for it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use isopod_control::certificates::kubeconfig::{self, Entry};
use isopod_control::security::CertificateAuthority;
use isopod_control::security::ca::{self, Subject};
use isopod_control::security::kubeconfig::CONTEXT;

use super::member_dir::MemberDir;
use crate::{duration, output, paths};

/// Arguments of `kubeconfig`.
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    member: MemberDir,
    /// URL of the API, such as a load balancer's [default: that of this member]
    #[arg(long, value_name = "URL", value_parser = server)]
    server: Option<String>,
    /// Merge into this file instead of printing [default: the first file in $KUBECONFIG, else ~/.kube/config]
    #[arg(long, value_name = "FILE")]
    merge: Option<Option<PathBuf>>,
    /// Name of the cluster, user and context in the kubeconfig
    #[arg(long, value_name = "NAME", default_value = CONTEXT)]
    name: String,
    /// Issue it for this user, who has only the rights that RBAC grants [default: the administrator]
    #[arg(long, value_name = "USER", value_parser = unreserved)]
    user: Option<String>,
    /// Group of that user
    #[arg(long, value_name = "GROUP", requires = "user", value_parser = unreserved)]
    group: Option<String>,
    /// Lifetime of the certificate, which cannot be revoked; at most 3650d
    #[arg(long, value_name = "DURATION", default_value = "365d", value_parser = duration::range("1s", "3650d").whole_seconds())]
    ttl: Duration,
}

/// Runs the command. Blocks.
pub(crate) fn run(args: Args) -> anyhow::Result<()> {
    let data_dir = args.member.or_dev().path()?;
    let authority = CertificateAuthority::load(&data_dir)?.with_context(|| {
        format!("{} is not the data directory of a member: set --data-dir", data_dir.display())
    })?;
    let own = data_dir.join(paths::KUBECONFIG_FILE);
    let server = args.server.or_else(|| kubeconfig::server(&std::fs::read_to_string(&own).ok()?));
    let server = server.with_context(|| format!("{} does not name the API: set --server", own.display()))?;
    let subject =
        args.user.map_or_else(Subject::admin, |user| Subject { user, groups: Vec::from_iter(args.group) });
    let client = authority.issue_client_for(&subject, args.ttl)?;
    let entry =
        Entry { name: &args.name, server: &server, ca_pem: authority.certificate_pem(), client: &client };
    let Some(file) = args.merge else { return output::line(entry.merge_into("")?.trim_end()) };
    let file = file.or_else(default_file).context("cannot find the home directory: give --merge a file")?;
    merge(&entry, &file).with_context(|| format!("cannot merge into {}", file.display()))?;
    let name = &args.name;
    output::line(format_args!(
        "merged into {}\nNext steps:\n  kubectl config use-context {name}",
        file.display()
    ))
}

fn merge(entry: &Entry<'_>, file: &Path) -> anyhow::Result<()> {
    // Resolve symbolic links, so that the target is replaced and the link is preserved.
    let file = std::fs::canonicalize(file).or_else(|_| std::path::absolute(file))?;
    let merged = entry.merge_into(&ca::read_private(&file)?.unwrap_or_default())?;
    file.parent().map(std::fs::create_dir_all).transpose()?;
    Ok(ca::write_private(&file, merged.as_bytes())?)
}

fn default_file() -> Option<PathBuf> {
    let list = std::env::var_os("KUBECONFIG").unwrap_or_default();
    let first = std::env::split_paths(&list).find(|path| !path.as_os_str().is_empty());
    first.or_else(|| Some(std::env::home_dir()?.join(".kube/config")))
}

fn server(text: &str) -> Result<String, String> {
    let url = if text.contains("://") { text.to_owned() } else { format!("https://{text}") };
    let is_valid = url.parse::<http::Uri>().is_ok_and(|uri| uri.scheme_str() == Some("https"));
    if is_valid {
        Ok(url)
    } else {
        Err("expected an https URL, such as https://api.example.com:6443".to_owned())
    }
}

fn unreserved(text: &str) -> Result<String, String> {
    if text.is_empty() || text.starts_with("system:") {
        return Err("must not be empty or begin with \"system:\"".to_owned());
    }
    Ok(text.to_owned())
}
