//! Backups: one file with everything that the control plane needs on an empty machine.
//!
//! | module | purpose |
//! |---|---|
//! | `envelope` | checksummed or encrypted chunks |
//! | `archive` | named entries inside them |
//! | `save` | writes a running member's state, and serves it over the API |
//! | `restore` | verifies a file, and creates a data directory from it |
//! | `paced` | files that are synced as they are written |
//! | `schedule`, `destination`, `s3` | periodic backups with retention |

mod archive;
mod destination;
mod envelope;
mod error;
mod paced;
mod restore;
mod s3;
mod save;
mod schedule;

pub use self::archive::Summary;
pub use self::destination::Destination;
pub use self::envelope::Passphrase;
pub use self::error::Error;
pub use self::paced::PacedFile;
pub use self::restore::{copy, restore, verify};
pub use self::s3::S3Settings;
pub use self::save::{PATH, Source};
pub use self::schedule::Schedule;
