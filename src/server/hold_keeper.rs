//! The thread that looks after the default hold directory.
//!
//! In this order, it
//!
//! 1. takes the directory as soon as it can, if the process had to start without one;
//! 2. deletes the unused directories beside it, and lists what is held in those that are left behind;
//! 3. gives samples that were held for other endpoints `--gap-wait` to be claimed by their senders, and
//!    sets the rest aside;
//! 4. records the endpoints of each reload as the directory's owner.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::ops::ControlFlow::{self, Break, Continue};
use std::path::Path;
use std::sync::Arc;
use std::thread;

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, unbounded};

use crate::base::text::counted;
use crate::base::time::Millis;
use crate::config::Config;
use crate::election::group_state::{GroupRegistry, GroupState};
use crate::incidents::loss_list::{Loss, LossCause};
use crate::journal::io::recovery::{self, HoldDirSettings, OpenedHoldDir};
use crate::ledger::io::driver::inherited::Inherited;
use crate::ledger::io::registry::LedgerRegistry;
use crate::queue::io::disk::LockedDir;
use crate::runtime::clock::Clock;
use crate::runtime::log::local_time;
use crate::server::own_hold_dir::{OwnHoldDir, StateHome, owner_of};
use crate::server::running_hold_dir::{RunningHoldDir, describe_error, settings_of};
use crate::server::saved_files::{self, GROUPS_FILE};
use crate::server::set_aside::{self, ASIDE_FOLDER, JournalFile, journal_files};

/// The time between two tries of a step.
const TRIED_EVERY: Millis = Millis(1_000);

pub(super) struct Keeper {
    home: StateHome,
    config: Config,
    /// The hash of the current endpoints.
    owner: String,
    dir: RunningHoldDir,
    ledgers: Arc<LedgerRegistry>,
    clock: Clock,
    /// The notes that stay, about the directories beside this one.
    notes: Vec<String>,
}

#[derive(Clone)]
pub(super) struct KeeperHandle(Sender<Message>);

enum Message {
    Owner(String),
    Stop,
}

impl KeeperHandle {
    /// The held samples follow a reload to its endpoints.
    pub fn on_reload(&self, config: &Config) {
        let _ = self.0.send(Message::Owner(owner_of(config)));
    }

    /// Does not wait for the thread, whose disk may hang.
    pub fn stop(&self) {
        let _ = self.0.send(Message::Stop);
    }
}

impl Keeper {
    pub fn new(
        home: StateHome,
        config: &Config,
        dir: RunningHoldDir,
        ledgers: Arc<LedgerRegistry>,
        clock: Clock,
    ) -> Keeper {
        Keeper {
            home,
            owner: owner_of(config),
            config: config.clone(),
            dir,
            ledgers,
            clock,
            notes: Vec::new(),
        }
    }

    /// `own` is the directory that the start has read, or the reason why there is none.
    pub fn start(self, own: Result<OwnHoldDir, String>) -> io::Result<KeeperHandle> {
        let mut earlier = Vec::new();
        match &own {
            Ok(own) => {
                own.adopt(&self.config);
                earlier = journal_files(&own.path).unwrap_or_default();
            }
            Err(why) => {
                self.ledgers.context.log.warn(&format!(
                    "there is no hold directory ({why}), so a restart loses the buffered samples. Set --hold-dir to a writable directory"
                ));
                self.publish(Some(no_hold_dir(why)));
            }
        }
        let (sender, messages) = unbounded();
        let run = move || self.run(own.ok(), &earlier, &messages);
        thread::Builder::new().name("hold-dir keeper".into()).spawn(run)?;
        Ok(KeeperHandle(sender))
    }

    fn run(
        mut self,
        mut own: Option<OwnHoldDir>,
        earlier: &[JournalFile],
        messages: &Receiver<Message>,
    ) -> ControlFlow<()> {
        let is_late = own.is_none();
        let own = loop {
            if let Some(own) = own {
                break own;
            }
            self.pause(messages)?;
            own = self.take_late().inspect_err(|why| self.publish(Some(no_hold_dir(why)))).ok();
        };
        self.tidy(&own);
        match is_late {
            true => self.await_unrecorded(&own, messages)?,
            false => self.await_claims(&own, earlier, messages)?,
        }
        loop {
            match own.set_owner(&self.owner) {
                Ok(()) => self.on_message(messages.recv().unwrap_or(Message::Stop))?,
                Err(_) => self.pause(messages)?,
            }
        }
    }

    fn pause(&mut self, messages: &Receiver<Message>) -> ControlFlow<()> {
        match messages.recv_timeout(TRIED_EVERY.into()) {
            Ok(message) => self.on_message(message),
            Err(RecvTimeoutError::Timeout) => Continue(()),
            Err(RecvTimeoutError::Disconnected) => Break(()),
        }
    }

    fn on_message(&mut self, message: Message) -> ControlFlow<()> {
        let Message::Owner(owner) = message else { return Break(()) };
        self.owner = owner;
        Continue(())
    }

    /// Takes the directory while the process runs. What it still holds is older than what has been stored since.
    fn take_late(&self) -> Result<OwnHoldDir, String> {
        let (own, context) = (OwnHoldDir::choose(&self.home, &self.config)?, &self.ledgers.context);
        let take = || -> io::Result<()> {
            let (disk, files) = (LockedDir::open(&own.path)?, journal_files(&own.path)?);
            let message = format!(
                "this process had to start without its hold directory, so it has not sent these buffered samples. Its \
                 replicas may have delivered the same scrapes. The files are in {}",
                own.path.join(ASIDE_FOLDER).display()
            );
            let losses = self.losses_of(&self.read(disk.clone())?, &message);
            if losses.is_empty() {
                files.iter().try_for_each(|it| fs::remove_file(own.path.join(&it.name)))?;
            } else {
                // `start_files` loads them into this process's list.
                saved_files::add_losses(&own.path, &losses, &context.log)?;
                set_aside::move_files(&own.path, &files, &context.log)?;
            }
            let opened = self.read(disk)?;
            // This process knows its senders better by now.
            let _ = fs::remove_file(own.path.join(GROUPS_FILE));
            self.dir.start_files(&own.path, context, self.clock)?;
            own.adopt(&self.config);
            own.note_changes(&self.owner, None, self.clock.unix_now());
            self.dir.start_writer(opened.dir, Some(own.clone()), self.clock)
        };
        take().map_err(|it| describe_error(&own.path, &it))?;
        context.log.info(&format!("--hold-dir {}: in use from now on", own.path.display()));
        Ok(own)
    }

    /// Deletes the directories beside `own` that hold nothing, and reports those that do.
    fn tidy(&mut self, own: &OwnHoldDir) {
        let context = &self.ledgers.context;
        for other in own.others() {
            let is_left = other.is_left_behind() && other.is_of_port(&self.config);
            let is_unused = other.is_unused();
            let read = (is_left || is_unused).then(|| self.read(LockedDir::open(&other.path)?));
            let Some(Ok(opened)) = read else { continue };
            if opened.held == 0 && opened.warnings.is_empty() && is_unused {
                let _ = fs::remove_dir_all(&other.path);
            } else if opened.held > 0 {
                let note = left_behind(&other.path, opened.held);
                context.log.warn(&note);
                if is_left && other.is_unlisted() {
                    let message = format!(
                        "these buffered samples were left in {}. Their replicas may have delivered the same scrapes",
                        other.path.display()
                    );
                    self.losses_of(&opened, &message)
                        .into_iter()
                        .filter(|it| !context.losses.covers(it, Millis(0)))
                        .for_each(|it| context.losses.add(it));
                    if self.dir.save_losses() {
                        other.set_listed();
                    }
                }
                self.notes.push(note);
            }
        }
        self.publish(None);
    }

    /// Returns once no held request waits for its senders any more. `earlier` are the files with those requests.
    fn await_claims(
        &mut self,
        own: &OwnHoldDir,
        earlier: &[JournalFile],
        messages: &Receiver<Message>,
    ) -> ControlFlow<()> {
        let (ledgers, gap_wait) = (self.ledgers.clone(), self.config.settings.gap_wait);
        let (due, unix_due) =
            (self.clock.now().after(gap_wait), self.clock.unix_now().after(gap_wait));
        let waiting = || {
            ledgers.all().values().filter(|it| it.ledger.lock_blocking().has_unclaimed()).count()
        };
        while let groups @ 1.. = waiting() {
            if self.clock.now() >= due {
                self.give_up(own, earlier);
                break;
            }
            self.publish(Some(format!(
                "the endpoints or listen addresses have changed since the last start, so the buffered samples of {} are \
                 sent only once their replicas push to this process. At {} the rest is set aside, and listed as a loss",
                counted(groups as u64, "group"),
                local_time(unix_due)
            )));
            self.pause(messages)?;
            let _ = own.set_owner(&self.owner);
        }
        self.publish(None);
        Continue(())
    }

    /// Returns once the requests are gone that were held before the process had the directory.
    fn await_unrecorded(
        &mut self,
        own: &OwnHoldDir,
        messages: &Receiver<Message>,
    ) -> ControlFlow<()> {
        let (ledgers, taken_at, unix_taken_at) =
            (self.ledgers.clone(), self.clock.now(), self.clock.unix_now());
        let has_earlier = |group: &Arc<GroupState>| {
            ledgers.status(group).held_since.is_some_and(|it| it <= taken_at)
        };
        while ledgers.context.groups.all().values().any(has_earlier) {
            self.dir.writer.get().into_iter().for_each(|it| it.on_incomplete());
            self.publish(Some(format!(
                "the samples that were buffered before {} are only in memory, because there was no hold directory until \
                 then. Restart Highlander only after this note has gone",
                local_time(unix_taken_at)
            )));
            self.pause(messages)?;
            let _ = own.set_owner(&self.owner);
        }
        self.publish(None);
        Continue(())
    }

    fn give_up(&self, own: &OwnHoldDir, earlier: &[JournalFile]) {
        let (log, aside) = (&self.ledgers.context.log, own.path.join(ASIDE_FOLDER));
        let kept = match set_aside::copy_files(&own.path, earlier, log) {
            Ok(()) => format!("Their files are in {}", aside.display()),
            Err(error) => format!("Their files can't be kept in {}: {error}", aside.display()),
        };
        let message = format!(
            "these samples were buffered for other endpoints, and their replicas have not pushed to this process. {kept}"
        );
        for shared in self.ledgers.all().values() {
            shared.ledger.lock_blocking().give_up_unclaimed(&message, self.clock.unix_now());
        }
        // Only the ledgers can count these losses, so the list is saved just after they let go.
        self.dir.save_losses();
    }

    /// Reads a directory's held requests, without registering their sources in this process.
    fn read(&self, disk: LockedDir) -> io::Result<OpenedHoldDir<LockedDir>> {
        // This leaves out the records of sent requests.
        let settings = HoldDirSettings { memory_bytes_max: 0, ..settings_of(&self.config) };
        recovery::open(
            disk,
            &settings,
            &GroupRegistry::new(1, self.config.settings.max_sources),
            self.clock,
        )
    }

    /// Returns a loss for each group with held requests.
    fn losses_of(&self, opened: &OpenedHoldDir<LockedDir>, message: &str) -> Vec<Loss> {
        let mut all = BTreeMap::new();
        for (seat, _, record, time) in &opened.records {
            if let Inherited::Held(request) = record {
                let new = Loss::new(LossCause::Dropped, message.into(), self.clock.unix_now());
                let one = new
                    .between(time.0, time.0)
                    .of_request(request, self.config.settings.max_decoded);
                let group = seat.name.labels();
                let loss = all.entry(group.clone()).or_insert_with(|| Loss {
                    group: Some(group),
                    samples: 0,
                    requests: 0,
                    ..one.clone()
                });
                (loss.from, loss.to) = (loss.from.min(one.from), loss.to.max(one.to));
                (loss.samples, loss.requests) =
                    (loss.samples + one.samples, loss.requests + one.requests);
            }
        }
        all.into_values().collect()
    }

    fn publish(&self, current: Option<String>) {
        self.dir
            .notes
            .store(Arc::new(current.into_iter().chain(self.notes.iter().cloned()).collect()));
    }
}

fn no_hold_dir(why: &str) -> String {
    format!(
        "buffered samples are only in memory, because there is no hold directory ({why}). A restart loses \
         those that no other node has: the standbys' last seconds, and in a storage outage up to \
         --hold-window of all scrapes. Set --hold-dir to a writable directory. To accept the risk and hide this note, set --hold-dir none"
    )
}

fn left_behind(path: &Path, held: usize) -> String {
    format!(
        "{} has {} of an earlier process, which this one does not send. Run highlander verify for that time, \
         and then delete the directory",
        path.display(),
        counted(held as u64, "held request"),
    )
}
