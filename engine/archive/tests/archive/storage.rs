//! An in-memory object store with fault injection.

use std::fmt;
use std::sync::Arc;

use futures_core::stream::BoxStream;
use futures_util::StreamExt;
use seawall_archive::object_store::memory::InMemory;
use seawall_archive::object_store::path::Path;
use seawall_archive::object_store::*;

/// The outcome to inject into a call.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Fate {
    Done,
    Fails,
    /// A put takes effect but returns an error.
    AnswerLost,
    /// A put takes effect and is then retried.
    Doubled,
    ConditionIgnored,
    /// A put stores nothing and is answered with HTTP 409, which `object_store` reports as `AlreadyExists`.
    Conflict,
    /// A put fails with `ENOSPC`.
    Full,
}

/// Passes each call's verb and object name to a closure, which chooses the outcome.
#[derive(Clone)]
pub(crate) struct Storage(pub Arc<InMemory>, pub Arc<dyn Fn(&str) -> Fate + Send + Sync>);

impl Storage {
    fn fate(&self, verb: &str, name: &Path) -> Result<Fate> {
        Some(self.1(&format!("{verb} {name}"))).filter(|fate| *fate != Fate::Fails).ok_or_else(failure)
    }
}

fn failure() -> Error {
    Error::Generic { store: "test", source: "as asked".into() }
}

impl fmt::Debug for Storage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl fmt::Display for Storage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("test")
    }
}

#[async_trait::async_trait]
impl ObjectStore for Storage {
    async fn put_opts(&self, name: &Path, bytes: PutPayload, options: PutOptions) -> Result<PutResult> {
        let put = || self.0.put_opts(name, bytes.clone(), options.clone());
        match self.fate("put", name)? {
            Fate::AnswerLost => put().await.and(Err(failure())),
            Fate::Doubled => put().await.and(put().await),
            Fate::ConditionIgnored => self.0.put(name, bytes).await,
            Fate::Conflict => Err(Error::AlreadyExists { path: name.to_string(), source: "409".into() }),
            Fate::Full => {
                let source = std::io::Error::from(std::io::ErrorKind::StorageFull).into();
                Err(Error::Generic { store: "test", source })
            }
            _ => put().await,
        }
    }

    async fn get_opts(&self, name: &Path, options: GetOptions) -> Result<GetResult> {
        self.fate("get", name)?;
        self.0.get_opts(name, options).await
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.fate("list", prefix.unwrap())?;
        self.0.list_with_delimiter(prefix).await
    }

    async fn put_multipart_opts(&self, _: &Path, _: PutMultipartOptions) -> Result<Box<dyn MultipartUpload>> {
        panic!("an archive puts whole objects")
    }

    fn delete_stream(&self, names: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        let storage = self.clone();
        let delete = move |name: Result<Path>| {
            let storage = storage.clone();
            async move {
                let name = name?;
                storage.fate("delete", &name)?;
                storage.0.delete(&name).await.map(|()| name)
            }
        };
        names.then(delete).boxed()
    }

    fn list(&self, _: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        panic!("an archive lists one prefix at a time")
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        panic!("an archive copies nothing")
    }
}
