//! The flags of `server` that schedule backups.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use isopod_control::backup::{Destination, Passphrase, S3Settings, Schedule};

use crate::duration;

#[derive(clap::Args)]
#[command(next_help_heading = "Backups (docs/backups.md)")]
pub(super) struct BackupFlags {
    /// Write backups to this directory, or to s3://BUCKET/PREFIX with $AWS_ACCESS_KEY_ID and $AWS_SECRET_ACCESS_KEY
    #[arg(long, env = "ISOPOD_BACKUP_TO", value_name = "DESTINATION")]
    backup_to: Option<String>,
    /// Time between backups, at most 365d
    #[arg(long, env = "ISOPOD_BACKUP_INTERVAL", value_name = "DURATION", default_value = "6h", value_parser = duration::range("1s", "365d").whole_seconds(), requires = "backup_to")]
    backup_interval: Duration,
    /// Number of backups to keep
    #[arg(long, env = "ISOPOD_BACKUP_KEEP", value_name = "N", default_value_t = 28, value_parser = clap::value_parser!(u16).range(1..), requires = "backup_to")]
    backup_keep: u16,
    /// File with the passphrase that encrypts them
    #[arg(long, env = "ISOPOD_BACKUP_PASSPHRASE_FILE", value_name = "FILE", requires = "backup_to")]
    backup_passphrase_file: Option<PathBuf>,
    /// URL of an S3 service other than AWS
    #[arg(long, env = "ISOPOD_BACKUP_S3_ENDPOINT", value_name = "URL", requires = "backup_to")]
    backup_s3_endpoint: Option<String>,
    /// Region of the bucket [default: us-east-1]
    #[arg(long, env = "ISOPOD_BACKUP_S3_REGION", value_name = "REGION", requires = "backup_to")]
    backup_s3_region: Option<String>,
    /// Send no checksum header, for S3 services that refuse it; buckets with Object Lock need it
    #[arg(long, env = "ISOPOD_BACKUP_S3_DISABLE_CHECKSUM", requires = "backup_to")]
    backup_s3_disable_checksum: bool,
}

impl BackupFlags {
    pub(super) fn schedule(&self) -> anyhow::Result<Option<Schedule>> {
        let Some(to) = &self.backup_to else { return Ok(None) };
        let mut s3 = S3Settings::default();
        (s3.endpoint, s3.region) = (self.backup_s3_endpoint.clone(), self.backup_s3_region.clone());
        s3.disable_checksum = self.backup_s3_disable_checksum;
        anyhow::ensure!(
            to.starts_with("s3://") || (s3.endpoint.is_none() && s3.region.is_none() && !s3.disable_checksum),
            "the --backup-s3-* flags need --backup-to s3://BUCKET/PREFIX"
        );
        [s3.access_key_id, s3.secret_access_key, s3.session_token] =
            ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"]
                .map(|name| std::env::var(name).ok());
        Ok(Some(Schedule {
            destination: Destination::new(to, &s3).context("invalid --backup-to")?,
            interval: self.backup_interval,
            keep: self.backup_keep.into(),
            passphrase: self.backup_passphrase_file.as_deref().map(Passphrase::read).transpose()?,
        }))
    }
}
