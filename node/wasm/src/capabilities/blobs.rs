//! `wasi:blobstore`. A container is a store that the pod names, so guests can neither add nor remove one.

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _};
use isopod_capabilities::blobs::{Chunks, Container, Download, Listing, Upload, UploadBody};
use wasmtime::Result;
use wasmtime::component::{Linker, Resource};
use wasmtime_wasi::async_trait;
use wasmtime_wasi::p2::{
    DynInputStream, DynOutputStream, InputStream, OutputStream, Pollable, StreamError, StreamResult,
};

use self::wasi::blobstore::types::{ContainerMetadata, ObjectId, ObjectMetadata};
use self::wasi::blobstore::{blobstore, container, types};
use super::handles::Outcome;
use crate::wasi::guest::{Guest, HasGuest};

wasmtime::component::bindgen!({
    path: "wit/blobs.wit",
    imports: { default: async | trappable },
    with: {
        "wasi:io/streams.input-stream": wasmtime_wasi::p2::DynInputStream,
        "wasi:io/streams.output-stream": wasmtime_wasi::p2::DynOutputStream,
        "wasi:blobstore/types.outgoing-value": isopod_capabilities::blobs::Upload,
        "wasi:blobstore/types.incoming-value": isopod_capabilities::blobs::Download,
        "wasi:blobstore/container.container": isopod_capabilities::blobs::Container,
        "wasi:blobstore/container.stream-object-names": isopod_capabilities::blobs::Listing,
    },
});

type Handle = Resource<Container>;

pub(super) fn add_to_linker(linker: &mut Linker<Guest>) -> Result<()> {
    types::add_to_linker::<Guest, HasGuest>(linker, |guest| guest)?;
    container::add_to_linker::<Guest, HasGuest>(linker, |guest| guest)?;
    blobstore::add_to_linker::<Guest, HasGuest>(linker, |guest| guest)
}

impl blobstore::Host for Guest {
    async fn create_container(&mut self, name: String) -> Outcome<Handle, String> {
        self.get_container(name).await
    }

    async fn get_container(&mut self, name: String) -> Outcome<Handle, String> {
        let opened = self.capabilities()?.blobs.open(&name);
        self.push_opened(opened)
    }

    async fn delete_container(&mut self, name: String) -> Outcome<(), String> {
        let stores = &self.capabilities()?.blobs;
        Ok(async { stores.open(&name)?.clear().await }.await)
    }

    async fn container_exists(&mut self, name: String) -> Outcome<bool, String> {
        Ok(Ok(self.capabilities()?.blobs.exists(&name)))
    }

    async fn copy_object(&mut self, from: ObjectId, to: ObjectId) -> Outcome<(), String> {
        let stores = &self.capabilities()?.blobs;
        Ok(async {
            stores.open(&from.container)?.copy(&from.object, &stores.open(&to.container)?, &to.object).await
        }
        .await)
    }

    async fn move_object(&mut self, from: ObjectId, to: ObjectId) -> Outcome<(), String> {
        let stores = &self.capabilities()?.blobs;
        Ok(async {
            stores.open(&from.container)?.rename(&from.object, &stores.open(&to.container)?, &to.object).await
        }
        .await)
    }
}

impl container::Host for Guest {}

impl container::HostContainer for Guest {
    async fn name(&mut self, handle: Handle) -> Outcome<String, String> {
        Ok(Ok(self.table.get(&handle)?.name().to_owned()))
    }

    async fn info(&mut self, handle: Handle) -> Outcome<ContainerMetadata, String> {
        Ok(Ok(ContainerMetadata { name: self.table.get(&handle)?.name().to_owned(), created_at: 0 }))
    }

    async fn get_data(
        &mut self,
        handle: Handle,
        name: String,
        first: u64,
        last: u64,
    ) -> Outcome<Resource<Download>, String> {
        let download = self.table.get(&handle)?.read(&name, first, last).await;
        self.push_opened(download)
    }

    async fn write_data(
        &mut self,
        handle: Handle,
        name: String,
        upload: Resource<Upload>,
    ) -> Outcome<(), String> {
        let container = self.table.get(&handle)?.clone();
        Ok(container.write(name, self.table.get_mut(&upload)?))
    }

    async fn list_objects(&mut self, handle: Handle) -> Outcome<Resource<Listing>, String> {
        let listing = self.table.get(&handle)?.list().await;
        self.push_opened(listing)
    }

    async fn delete_object(&mut self, handle: Handle, name: String) -> Outcome<(), String> {
        Ok(self.table.get(&handle)?.delete(&name).await)
    }

    async fn delete_objects(&mut self, handle: Handle, names: Vec<String>) -> Outcome<(), String> {
        let container = self.table.get(&handle)?;
        for name in names {
            if let Err(error) = container.delete(&name).await {
                return Ok(Err(error));
            }
        }
        Ok(Ok(()))
    }

    async fn has_object(&mut self, handle: Handle, name: String) -> Outcome<bool, String> {
        Ok(self.table.get(&handle)?.find(&name).await.map(|found| found.is_some()))
    }

    async fn object_info(&mut self, handle: Handle, name: String) -> Outcome<ObjectMetadata, String> {
        let container = self.table.get(&handle)?;
        let (info, container) = (container.info(&name).await, container.name().to_owned());
        Ok(info.map(|info| ObjectMetadata { name, container, created_at: info.modified, size: info.size }))
    }

    async fn clear(&mut self, handle: Handle) -> Outcome<(), String> {
        Ok(self.table.get(&handle)?.clear().await)
    }

    async fn drop(&mut self, handle: Handle) -> Result<()> {
        self.drop_handle(handle)
    }
}

impl container::HostStreamObjectNames for Guest {
    async fn read_stream_object_names(
        &mut self,
        listing: Resource<Listing>,
        count: u64,
    ) -> Outcome<(Vec<String>, bool), String> {
        Ok(self.table.get_mut(&listing)?.read(count).await)
    }

    async fn skip_stream_object_names(
        &mut self,
        listing: Resource<Listing>,
        count: u64,
    ) -> Outcome<(u64, bool), String> {
        Ok(self.table.get_mut(&listing)?.skip(count).await)
    }

    async fn drop(&mut self, listing: Resource<Listing>) -> Result<()> {
        self.drop_handle(listing)
    }
}

impl types::Host for Guest {}

impl types::HostOutgoingValue for Guest {
    async fn new_outgoing_value(&mut self) -> Result<Resource<Upload>> {
        let upload = self.capabilities()?.blobs.upload();
        Ok(self.table.push(upload)?)
    }

    async fn outgoing_value_write_body(
        &mut self,
        upload: Resource<Upload>,
    ) -> Outcome<Resource<DynOutputStream>, ()> {
        let body = self.table.get_mut(&upload)?.take_body();
        self.push_opened(body.map(|body| Box::new(Writer(body)) as DynOutputStream).ok_or(()))
    }

    async fn finish(&mut self, upload: Resource<Upload>) -> Outcome<(), String> {
        Ok(self.table.delete(upload)?.finish().await)
    }

    async fn drop(&mut self, upload: Resource<Upload>) -> Result<()> {
        self.drop_handle(upload)
    }
}

impl types::HostIncomingValue for Guest {
    async fn incoming_value_consume_sync(
        &mut self,
        download: Resource<Download>,
    ) -> Outcome<Vec<u8>, String> {
        Ok(self.table.delete(download)?.collect().await)
    }

    async fn incoming_value_consume_async(
        &mut self,
        download: Resource<Download>,
    ) -> Outcome<Resource<DynInputStream>, String> {
        let reader = Reader { chunks: self.table.delete(download)?.chunks, next: Ok(Bytes::new()) };
        Ok(Ok(self.table.push(Box::new(reader) as DynInputStream)?))
    }

    async fn size(&mut self, download: Resource<Download>) -> Result<u64> {
        Ok(self.table.get(&download)?.size)
    }

    async fn drop(&mut self, download: Resource<Download>) -> Result<()> {
        self.drop_handle(download)
    }
}

fn failed(error: String) -> StreamError {
    StreamError::LastOperationFailed(wasmtime::Error::msg(error))
}

struct Writer(UploadBody);

#[async_trait]
impl Pollable for Writer {
    async fn ready(&mut self) {
        self.0.ready().await;
    }
}

impl OutputStream for Writer {
    fn write(&mut self, bytes: Bytes) -> StreamResult<()> {
        self.0.write(&bytes).map_err(failed)
    }

    // An object is stored as a whole, by `finish`.
    fn flush(&mut self) -> StreamResult<()> {
        Ok(())
    }

    fn check_write(&mut self) -> StreamResult<usize> {
        self.0.room().map_err(failed)
    }
}

struct Reader {
    chunks: Chunks,
    /// The rest of the current chunk, or how the stream ended.
    next: StreamResult<Bytes>,
}

#[async_trait]
impl Pollable for Reader {
    async fn ready(&mut self) {
        while self.next.as_ref().is_ok_and(Bytes::is_empty) {
            self.next =
                self.chunks.next().await.map_or(Err(StreamError::Closed), |chunk| chunk.map_err(failed));
        }
    }
}

impl InputStream for Reader {
    fn read(&mut self, size: usize) -> StreamResult<Bytes> {
        self.ready().now_or_never();
        match &mut self.next {
            Ok(chunk) => Ok(chunk.split_to(size.min(chunk.len()))),
            Err(error) => Err(std::mem::replace(error, StreamError::Closed)),
        }
    }
}
