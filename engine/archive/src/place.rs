//! Opens the object store for an archive location: a directory, or `s3://bucket/prefix`.

use std::path::Path;
use std::sync::Arc;

use object_store::ObjectStore;
use object_store::local::LocalFileSystem;
use seawall::vfs::Vfs;
use seawall::vfs::os::OsVfs;

use crate::blocks::BLOCKS;
use crate::objects::Objects;
use crate::point::POINTS;
use crate::{Archive, Error, Result};

impl Archive {
    /// Opens the archive in a directory or, with the feature `s3`, at `s3://bucket/prefix`. The endpoint, the region and
    /// the credentials come from the `AWS_` environment variables.
    pub fn open(place: impl AsRef<Path>) -> Result<Self> {
        let place = place.as_ref();
        let is_odd = |name: &&str| place.join(name).symlink_metadata().is_ok_and(|found| !found.is_dir());
        match url(place) {
            Some(("s3", rest)) => Self::new(s3(rest)?),
            Some(_) => Err(Error::Place { why: "use a directory, or s3://bucket/prefix" }),
            None if !place.try_exists()? => Err(Error::Empty),
            None if [BLOCKS, POINTS].iter().any(is_odd) => {
                Err(Error::Place { why: "its `blocks` and `points` must be directories, not links" })
            }
            None => {
                let storage = LocalFileSystem::new_with_prefix(place)?.with_fsync(true);
                Objects::new(Arc::new(storage), Some(place.canonicalize()?.into())).map(Self::of)
            }
        }
    }

    /// Like [`Archive::open`], but creates missing directories, accessible only to their owner. A directory inside a store
    /// is rejected.
    pub fn create(place: impl AsRef<Path>) -> Result<Self> {
        if url(place.as_ref()).is_none() {
            seawall::backup::refuse_inside_store(&place)?;
            OsVfs::at(&place).create_root()?;
            for name in [BLOCKS, POINTS] {
                let dir = place.as_ref().join(name);
                if dir.symlink_metadata().is_err() {
                    OsVfs::at(dir).create_root()?;
                    crate::owner::inherit(place.as_ref(), name)?;
                }
            }
        }
        Self::open(place)
    }
}

/// Splits a URL after its scheme. One that lost a slash, as in `s3:/bucket`, gets an empty scheme: it must not become a directory.
fn url(place: &Path) -> Option<(&str, &str)> {
    let place = place.to_str()?;
    place.split_once("://").or_else(|| Some(("", place.strip_prefix("s3:/")?)))
}

#[cfg(feature = "s3")]
fn s3(place: &str) -> Result<Arc<dyn ObjectStore>> {
    // This fails harmlessly if the application has already installed a provider.
    #[expect(
        deprecated,
        reason = "ring has no post-quantum key exchange; the other provider is a large C build"
    )]
    drop(rustls::crypto::ring::default_provider().install_default());
    let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
    if bucket.is_empty() || !bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
    {
        return Err(Error::Place { why: "a bucket name consists of letters, digits, dots and hyphens" });
    }
    let bucket = object_store::aws::AmazonS3Builder::from_env().with_bucket_name(bucket).build()?;
    Ok(Arc::new(object_store::prefix::PrefixStore::new(bucket, prefix)))
}

#[cfg(not(feature = "s3"))]
fn s3(_: &str) -> Result<Arc<dyn ObjectStore>> {
    Err(Error::Place { why: "this program lacks S3; build it with `--features s3`" })
}
