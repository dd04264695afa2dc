//! `Image`: a copy of the disks of all members of a side, like a snapshot of virtual machines.

use super::side::{Accepted, Side};
use crate::checkers::Check;
use bytes::Bytes;

#[derive(Clone)]
pub(super) struct Image {
    /// The files of each member, by name.
    disks: Vec<(u64, Vec<(String, Bytes)>)>,
    pub(super) last_whole: u64,
    pub(super) request: Option<Accepted>,
}

impl Side {
    /// Stops all members, copies their disks, and starts them again.
    pub(super) async fn take_image(&self) -> Check {
        let members = self.stop().await;
        let files = |id: &u64| {
            let disk = self.machines.stopped(*id).edges.disk;
            let copy = |name: String| {
                let file = disk.open(&name).expect("it is listed");
                let length = usize::try_from(file.len()).expect("it is in memory");
                (name, file.copy(0, length).expect("a sound disk"))
            };
            (*id, disk.list().expect("a sound disk").into_iter().map(copy).collect())
        };
        let (disks, last_whole) = (members.iter().map(files).collect(), self.known().last_whole);
        self.image.replace(Some(Image {
            disks,
            last_whole,
            request: self.request.borrow().clone(),
        }));
        self.start(members);
        // The first write after a rollback gives this key the same revision and another value.
        self.write_life().await
    }

    /// Puts the disks of an image back.
    pub(super) async fn put_back(&self, image: &Image) {
        self.stop().await;
        for (id, files) in &image.disks {
            let disk = self.machines.stopped(*id).edges.disk;
            for name in disk.list().expect("a sound disk") {
                disk.remove(&name).expect("a sound disk");
            }
            for (name, bytes) in files {
                let file = disk.create(name, bytes.len() as u64).expect("a sound disk");
                file.write(0, &[bytes]).and_then(|()| file.sync()).expect("a sound disk");
            }
            disk.sync_directory().expect("a sound disk");
        }
        self.start(image.disks.iter().map(|(id, _)| *id).collect());
    }
}
