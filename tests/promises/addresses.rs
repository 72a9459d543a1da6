//! Node addresses, identities and ranges.
