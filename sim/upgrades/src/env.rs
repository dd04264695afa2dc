//! Adapts the current version's simulated environment (disk, clock, entropy and network) to the
//! traits of the released version.

use bytes::Bytes;
use released::env::{self, BoxFuture, File, Job, JobCallback, Listener, Stream};
use std::io;
use std::sync::Arc;
use std::time::Duration;

#[derive(Debug)]
struct Adapted<T>(T);

/// Wraps an environment of the current version for use by the released version.
pub(crate) fn for_release(current: &holm::env::Environment) -> env::Environment {
    env::Environment {
        disk: Arc::new(Adapted(current.disk.clone())),
        clock: Arc::new(Adapted(current.clock.clone())),
        entropy: Arc::new(Adapted(current.entropy.clone())),
        network: Arc::new(Adapted(current.network.clone())),
    }
}

impl env::Clock for Adapted<Arc<dyn holm::env::Clock>> {
    fn now(&self) -> u64 {
        self.0.now()
    }

    fn wall_time(&self) -> Duration {
        self.0.wall_time()
    }
}

impl env::Entropy for Adapted<Arc<dyn holm::env::Entropy>> {
    fn draw(&self) -> u64 {
        self.0.draw()
    }
}

impl env::Network for Adapted<Arc<dyn holm::env::Network>> {
    fn dial(&self, address: &str) -> BoxFuture<'_, Stream> {
        Box::pin(stream(self.0.dial(address)))
    }

    fn listen(&self, address: &str) -> BoxFuture<'_, Listener> {
        let listener = self.0.listen(address);
        Box::pin(async { Ok(Box::new(Adapted(listener.await?)) as Listener) })
    }
}

impl env::Accept for Adapted<holm::env::Listener> {
    fn accept(&mut self) -> BoxFuture<'_, Stream> {
        Box::pin(stream(self.0.accept()))
    }
}

async fn stream(current: BoxFuture<'_, holm::env::Stream>) -> io::Result<Stream> {
    let holm::env::Stream { reader, writer, from } = current.await?;
    Ok(Stream { reader, writer, from })
}

impl env::Disk for Adapted<Arc<dyn holm::env::Disk>> {
    fn create(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(Adapted(self.0.create(name, bytes)?)))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(Adapted(self.0.open(name)?)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.0.list()
    }

    fn free_bytes(&self) -> Option<u64> {
        self.0.free_bytes()
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.0.sync_directory()
    }

    fn run(&self, job: Job, done: JobCallback) {
        self.0.run(job, done);
    }
}

impl File for Adapted<Arc<dyn holm::env::File>> {
    fn len(&self) -> u64 {
        self.0.len()
    }

    fn write(&self, offset: u64, slices: &[&[u8]]) -> io::Result<()> {
        self.0.write(offset, slices)
    }

    fn read(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        self.0.read(offset, len)
    }

    fn copy_to(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.0.copy_to(offset, buffer)
    }

    fn reclaim(&self) -> bool {
        self.0.reclaim()
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }
}
