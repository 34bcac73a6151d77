//! Lists log files and watches their directories with inotify.
//!
//! Containers log to `NAMESPACE_POD_UID/CONTAINER/RESTART.log`, components to `NAME.log`. Rotation appends a date or number.

use std::fs::FileType;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::sys::inotify::{AddWatchFlags as Mask, InitFlags, Inotify};
use tokio::io::unix::AsyncFd;

use crate::record::{Container, Origin};

pub struct Found {
    /// Names the container or component.
    pub source: String,
    pub origin: Origin,
    pub path: PathBuf,
}

pub struct Discovery {
    pods_dir: PathBuf,
    components_dir: Option<PathBuf>,
    inotify: Inotify,
    readiness: AsyncFd<OwnedFd>,
    /// Why the last listing is incomplete or not fully watched.
    pub problem: Option<String>,
}

impl Discovery {
    pub fn new(pods_dir: PathBuf, components_dir: Option<PathBuf>) -> io::Result<Self> {
        let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC)?;
        #[expect(
            deprecated,
            reason = "sound for an OwnedFd, which stays open while it is registered"
        )]
        let readiness = AsyncFd::new(inotify.as_fd().try_clone_to_owned()?)?;
        Ok(Self {
            pods_dir,
            components_dir,
            inotify,
            readiness,
            problem: None,
        })
    }

    pub fn list(&mut self) -> Vec<Found> {
        self.problem = None;
        let mut found = Vec::new();
        for (pod_dir, path) in self.entries(&self.pods_dir.clone(), FileType::is_dir) {
            let [namespace, pod, uid] = pod_dir.split('_').collect::<Vec<_>>()[..] else {
                continue;
            };
            for (name, path) in self.entries(&path, FileType::is_dir) {
                let source = format!("{pod_dir}/{name}");
                let origin = Origin::Container(Container {
                    namespace: namespace.to_owned(),
                    pod: pod.to_owned(),
                    pod_uid: uid.to_owned(),
                    name,
                    ..Container::default()
                });
                let logs = self.logs(&path).into_iter();
                found.extend(logs.map(|(_, path)| Found {
                    source: source.clone(),
                    origin: origin.clone(),
                    path,
                }));
            }
        }
        if let Some(dir) = self.components_dir.clone() {
            let logs = self.logs(&dir).into_iter();
            found.extend(logs.map(|(source, path)| Found {
                origin: Origin::Component(source.clone()),
                source,
                path,
            }));
        }
        found
    }

    /// Waits until a file or directory may have changed. Call `take_events` next.
    pub async fn changed(&self) {
        if let Ok(mut ready) = self.readiness.readable().await {
            ready.clear_ready();
        }
    }

    /// Empties the event queue, and returns whether the directories must be listed again.
    pub fn take_events(&self) -> bool {
        let mut outdated = false;
        while let Ok(events) = self.inotify.read_events() {
            outdated |= events.iter().any(|event| event.mask != Mask::IN_MODIFY);
        }
        outdated
    }

    /// The stem and path of each uncompressed log.
    fn logs(&mut self, dir: &Path) -> Vec<(String, PathBuf)> {
        let logs = self
            .entries(dir, FileType::is_file)
            .into_iter()
            .filter_map(|(name, path)| {
                let (stem, suffix) = name.rsplit_once(".log")?;
                (!suffix.contains(char::is_alphabetic)).then(|| (stem.to_owned(), path))
            });
        logs.collect()
    }

    /// Watches before it lists, so that no new entry is missed.
    fn entries(&mut self, dir: &Path, wanted: fn(&FileType) -> bool) -> Vec<(String, PathBuf)> {
        let watched = self.inotify.add_watch(
            dir,
            Mask::IN_CREATE | Mask::IN_MOVE | Mask::IN_DELETE | Mask::IN_MODIFY,
        );
        let listed = std::fs::read_dir(dir);
        match (&listed, watched) {
            (Err(error), _) => self.problem = Some(format!("cannot list {}: {error}", dir.display())),
            (_, Err(error)) => self.problem = Some(format!("cannot watch {}: {error}", dir.display())),
            _ => {}
        }
        let entries = listed.into_iter().flatten().flatten();
        entries
            .filter(|entry| entry.file_type().is_ok_and(|kind| wanted(&kind)))
            .filter_map(|entry| Some((entry.file_name().into_string().ok()?, entry.path())))
            .collect()
    }
}
