//! A store in memory whose requests fail or hang when a test says so.

use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::thread::{self, ThreadId};
use std::time::Duration;

use async_trait::async_trait;
use futures::stream::{once, BoxStream, StreamExt, TryStreamExt};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    ObjectStoreExt, PutMode, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result, UploadPart,
};
use parking_lot::Mutex;
use vaultdb_archive::{Archive, Location};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Request {
    /// With the number of names.
    List(usize),
    Create,
    Overwrite,
    /// With its size.
    Part(usize),
    Complete,
    Abort,
    Delete,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// With this cause.
    Fails(&'static str),
    /// Is carried out, but the answer is lost.
    Unanswered,
    /// As if another request for that name were under way.
    Conflicts,
    /// Until the rule says otherwise.
    Hangs,
    Panics,
}

type Rule = Box<dyn FnMut(Request, &str) -> Option<Fault> + Send>;

#[derive(Default)]
struct State {
    rule: Option<Rule>,
    requests: Vec<(Request, String)>,
    moments: Vec<InMemory>,
    multipart_thread: Option<ThreadId>,
}

#[derive(Clone, Default)]
pub struct FaultyStore {
    pub objects: Arc<InMemory>,
    state: Arc<Mutex<State>>,
}

impl FaultyStore {
    /// Another client of the same objects, with its own faults and requests.
    pub fn client(&self) -> Self {
        Self { objects: self.objects.clone(), ..Self::default() }
    }

    pub fn archive(&self) -> Archive {
        Archive::in_store(Arc::new(self.clone()), Location::Directory("memory".into()))
    }

    /// The same objects, without faults.
    pub fn intact(&self) -> Archive {
        Archive::in_store(self.objects.clone(), Location::Directory("memory".into()))
    }

    /// The rule gets each request with its path.
    pub fn fail(&self, rule: impl FnMut(Request, &str) -> Option<Fault> + Send + 'static) {
        self.state.lock().rule = Some(Box::new(rule));
    }

    pub fn heal(&self) {
        self.state.lock().rule = None;
    }

    /// Those that have arrived, for paths that contain `part`.
    pub fn requests(&self, part: &str) -> Vec<Request> {
        let state = self.state.lock();
        state.requests.iter().filter(|(_, path)| path.contains(part)).map(|(request, _)| *request).collect()
    }

    /// The objects after each request that may have changed them: all that a kill can leave.
    pub fn moments(&self) -> Vec<Self> {
        let moments = std::mem::take(&mut self.state.lock().moments);
        moments.into_iter().map(|objects| Self { objects: Arc::new(objects), ..Self::default() }).collect()
    }

    /// Where the last upload in parts began. A directory blocks that thread.
    pub fn multipart_thread(&self) -> Option<ThreadId> {
        self.state.lock().multipart_thread
    }

    async fn serve<T>(
        &self,
        request: Request,
        path: &Path,
        run: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        self.state.lock().requests.push((request, path.to_string()));
        let fault = || self.state.lock().rule.as_mut().and_then(|rule| rule(request, path.as_ref()));
        let failed = |cause: &str| Err(Error::Generic { store: "faulty", source: cause.into() });
        let is_answered = loop {
            match fault() {
                Some(Fault::Hangs) => tokio::time::sleep(Duration::from_millis(2)).await,
                Some(Fault::Fails(cause)) => return failed(cause),
                Some(Fault::Conflicts) => {
                    return Err(Error::AlreadyExists { path: path.to_string(), source: "conflict".into() })
                }
                Some(Fault::Panics) => panic!("fault injected"),
                Some(Fault::Unanswered) => break false,
                None => break true,
            }
        };
        let done = run.await;
        if matches!(request, Request::Create | Request::Overwrite | Request::Complete | Request::Delete) {
            self.state.lock().moments.push(self.objects.fork());
        }
        done.and_then(|done| if is_answered { Ok(done) } else { failed("connection reset") })
    }
}

impl fmt::Display for FaultyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FaultyStore")
    }
}

impl fmt::Debug for FaultyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[async_trait]
impl ObjectStore for FaultyStore {
    async fn put_opts(&self, path: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        let request = if options.mode == PutMode::Create { Request::Create } else { Request::Overwrite };
        self.serve(request, path, self.objects.put_opts(path, payload, options)).await
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.state.lock().multipart_thread = Some(thread::current().id());
        let upload = self.objects.put_multipart(path).await?;
        Ok(Box::new(FaultyUpload { store: self.clone(), path: path.clone(), upload }))
    }

    async fn get_opts(&self, _: &Path, _: GetOptions) -> Result<GetResult> {
        unreachable!("a node needs no right to read")
    }

    fn delete_stream(&self, paths: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        let store = self.clone();
        let deleted =
            paths.and_then(move |path| {
                let store = store.clone();
                async move {
                    store.serve(Request::Delete, &path, store.objects.delete(&path)).await.map(|()| path)
                }
            });
        deleted.boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.list_with_offset(prefix, &Path::default())
    }

    /// In reverse, since a directory has no order.
    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        offset: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        let (store, found, offset) =
            (self.clone(), self.objects.list_with_offset(prefix, offset), offset.clone());
        let listed = async move {
            let found: Vec<_> = found.collect().await;
            let request = Request::List(found.len());
            store.serve(request, &offset, async { Ok(futures::stream::iter(found.into_iter().rev())) }).await
        };
        once(listed).try_flatten().boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.serve(Request::List(0), &Path::default(), self.objects.list_with_delimiter(prefix)).await
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        unreachable!("objects are never copied")
    }
}

#[derive(Debug)]
struct FaultyUpload {
    store: FaultyStore,
    path: Path,
    upload: Box<dyn MultipartUpload>,
}

#[async_trait]
impl MultipartUpload for FaultyUpload {
    fn put_part(&mut self, part: PutPayload) -> UploadPart {
        let (store, path, request) =
            (self.store.clone(), self.path.clone(), Request::Part(part.content_length()));
        let put = self.upload.put_part(part);
        Box::pin(async move { store.serve(request, &path, put).await })
    }

    async fn complete(&mut self) -> Result<PutResult> {
        self.store.serve(Request::Complete, &self.path, self.upload.complete()).await
    }

    async fn abort(&mut self) -> Result<()> {
        self.store.serve(Request::Abort, &self.path, self.upload.abort()).await
    }
}
