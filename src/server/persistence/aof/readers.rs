//! The connections that use the AOF command, and the threads that answer their queries.
//!
//! Invariants: the event loop neither opens, reads nor closes their files. The number of threads is limited, even if the
//! disk hangs.
//!
//! Counterpart in C Redis: none.

use redstart_base::errors::reason;
use redstart_base::millis::Millis;
use redstart_os::sys::bio::{Bio, Job};
use redstart_os::sys::lookup::BackgroundTask;
use redstart_store::aof::manifest::manifest_name;
use redstart_store::call::ClientRef;

use super::export::{Answer, ConnectionFiles, Locations, Query};
use crate::Server;

const MAX_READERS: usize = 8;
/// The files of an idle reader are closed after this time, because they may occupy the disk after their removal.
const IDLE_LIMIT_MS: i64 = 600_000;

#[derive(Debug)]
struct Reader {
    /// `None` if the client has stopped waiting for `task`, and has sent another query.
    client: Option<ClientRef>,
    last_query: Millis,
    /// Empty while `task` has them.
    files: ConnectionFiles,
    task: Option<BackgroundTask<(ConnectionFiles, Result<Answer, String>)>>,
    answer: Option<Result<Answer, String>>,
}

impl Reader {
    /// Returns the client if its task has just ended.
    fn poll(&mut self) -> Option<ClientRef> {
        let result = self.task.as_ref()?.try_result()?;
        self.task = None;
        if let Some((files, answer)) = result {
            self.files = files;
            self.answer = Some(answer);
        }
        self.client
    }

    fn close(self, bio: &Bio) {
        self.files.into_open_files().for_each(|file| bio.submit(Job::Close { fd: file.into(), fsync: false }));
    }
}

/// The readers in the order of their last queries.
#[derive(Debug, Default)]
pub struct Readers(Vec<Reader>);

impl Readers {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn take_answer(&mut self, client: ClientRef) -> Option<Result<Answer, String>> {
        self.0.iter_mut().find(|reader| reader.client == Some(client))?.answer.take()
    }

    /// Makes room for a query of `client`, and returns the files of its previous one.
    fn take_files(&mut self, client: ClientRef, bio: &Bio) -> Result<ConnectionFiles, &'static str> {
        match self.0.iter().position(|reader| reader.client == Some(client)) {
            Some(at) if self.0[at].task.is_none() => return Ok(self.0.remove(at).files),
            Some(at) => self.0[at].client = None,
            None => {}
        }
        if self.0.len() >= MAX_READERS {
            let idle = self.0.iter().position(|reader| reader.task.is_none());
            self.0.remove(idle.ok_or("BUSY Too many AOF commands are waiting for the disk")?).close(bio);
        }
        Ok(ConnectionFiles::default())
    }
}

impl Server {
    /// Fails with the text of an error reply.
    pub(crate) fn start_aof_query(&mut self, client: ClientRef, query: Query) -> Result<(), String> {
        let aof = &mut self.persistence.aof;
        let locations = Locations {
            manifest: aof.is_on().then(|| aof.dir.join(manifest_name(&self.config.appendfilename))),
            presync_copy: aof.presync.copy().map(|copy| copy.path.clone()),
        };
        let mut files = aof.readers.take_files(client, &self.bio)?;
        let task = BackgroundTask::spawn("aof-read", move || {
            let answer = files.answer(query, &locations);
            (files, answer)
        });
        aof.readers.0.push(Reader {
            client: Some(client),
            last_query: self.clock.steady(),
            files: ConnectionFiles::default(),
            task: Some(task.map_err(|error| format!("ERR Can't start a thread: {}", reason(&error)))?),
            answer: None,
        });
        Ok(())
    }

    /// Replies to the finished queries, and removes the readers that are idle or disconnected.
    #[cold]
    pub(crate) fn serve_aof_readers(&mut self) {
        while let Some(client) = self.persistence.aof.readers.0.iter_mut().find_map(Reader::poll) {
            if self.clients.find(client).is_some_and(|client| client.waits_for_disk()) {
                self.rerun_blocked(client, b"");
            }
        }
        let now = self.clock.steady();
        let unused = self.persistence.aof.readers.0.extract_if(.., |reader| {
            let is_connected = reader.client.is_some_and(|client| self.clients.find(client).is_some());
            reader.task.is_none() && (!is_connected || now.since(reader.last_query) > IDLE_LIMIT_MS)
        });
        unused.for_each(|reader| reader.close(&self.bio));
    }
}
