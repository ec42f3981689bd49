//! What the hub does about hosts that fall silent, are lost or want to leave.

use std::io;
use std::thread;

use indicatif::HumanDuration;
use scifs_channel::roster::Presence;

use super::{Input, Phase, State};
use crate::cluster::attendance::{Attendance, Evacuation};
use crate::cluster::channel::Silence;
use crate::cluster::error::ClusterError;
use crate::cluster::messages::Instruction;
use crate::cluster::{Paths, node};
use crate::failure::Failure;
use crate::text::complain;

const NEEDS_RANK_0: &str = "the job has been started on this host, and ends with it";
const NEEDS_ALL_HOSTS: &str = "only the program of scifs spread can be moved off a host once it has started; a \
    JVM or a command has state of its own there";

impl State {
    pub(super) fn open_roster(&mut self) -> Result<(), ClusterError> {
        if self.config.arrangement().is_some() {
            let runtime = Paths::new(&self.id, 0).runtime;
            let created = Attendance::create(&runtime, self.config.place.size);
            self.attendance = Some(created.map_err(ClusterError::local("create a file in", &runtime))?);
        }
        Ok(())
    }

    fn host_of(&self, rank: u32) -> String {
        self.seats[&rank].arrival.host.name.clone()
    }

    fn presence(&self, rank: u32) -> Presence {
        self.attendance.as_ref().map_or(Presence::Present, |attendance| attendance.presence(rank))
    }

    fn set_presence(&mut self, rank: u32, presence: Presence) {
        if let Some(attendance) = &self.attendance
            && let Err(error) = attendance.set_presence(rank, presence)
        {
            self.fail_roster(error);
        }
    }

    fn fail_roster(&mut self, error: io::Error) {
        let runtime = Paths::new(&self.id, 0).runtime;
        self.abort(Failure::from(ClusterError::local("use a file in", &runtime)(error)));
    }

    pub(super) fn can_do_without(&self, rank: u32) -> bool {
        rank > 0
            && !matches!(self.phase, Phase::Failed(_))
            && self.attendance.as_ref().is_some_and(Attendance::are_hosts_dispensable)
    }

    pub(super) fn on_silence(&mut self, rank: u32, silence: Silence) {
        if rank == 0 || self.seats[&rank].is_dismissed {
            return;
        }
        let host = self.host_of(rank);
        let patience = self.config.arrangement().map(|arrangement| arrangement.patience);
        let (presence, news) = match (silence, patience) {
            (Silence::TooLong, _) => {
                let time = patience.map_or(self.config.silence_limit(), |patience| patience.outage);
                return self.on_loss(rank, ClusterError::RankSilent { rank, host, time });
            }
            // The nodes of other jobs give a host up within seconds.
            (_, None) => return,
            (Silence::Begun, Some(patience)) => {
                let outage = HumanDuration(patience.outage);
                (Presence::Silent, format!("{host} is silent; the job waits {outage} for it"))
            }
            (Silence::Ended(time), Some(_)) => {
                (Presence::Present, format!("{host} is back after {} s", time.as_secs()))
            }
        };
        if !self.presence(rank).is_given_up() {
            self.set_presence(rank, presence);
        }
        complain(&news);
        if self.has_program_ended {
            self.give_up_silent_hosts();
        }
    }

    /// The nodes of these hosts may still have their leases, but no program is left that could notice.
    pub(super) fn give_up_silent_hosts(&mut self) {
        self.has_program_ended = true;
        let silent: Vec<_> =
            self.seats.keys().copied().filter(|it| self.presence(*it) == Presence::Silent).collect();
        for rank in silent {
            self.set_presence(rank, Presence::Gone);
            self.dismiss(rank);
            self.remove_node_of(rank);
        }
    }

    pub(super) fn on_disconnection(&mut self, rank: u32, cause: io::ErrorKind) {
        // Even a rank that has finished may have had a node.
        if !self.seats[&rank].is_dismissed {
            self.on_loss(rank, ClusterError::RankLost { rank, host: self.host_of(rank) });
        }
        // A rank ends its node before it closes the connection, and the node dies with a rank that is killed.
        if matches!(cause, io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset) {
            self.remove_node_of(rank);
        }
    }

    fn on_loss(&mut self, rank: u32, error: ClusterError) {
        let failure = Failure::from(error);
        if self.can_do_without(rank) {
            return self.go_on_without(rank, &failure);
        }
        self.abort(failure);
        self.dismiss(rank);
    }

    pub(super) fn go_on_without(&mut self, rank: u32, cause: &Failure) {
        if !self.seats[&0].is_finished {
            let host = self.host_of(rank);
            complain(&format!(
                "the job goes on without {host}, and what ran there is killed: {}",
                cause.message
            ));
        }
        self.set_presence(rank, Presence::Gone);
        self.dismiss(rank);
    }

    /// The connection stays open, because its end will show that the rank's node has exited.
    fn dismiss(&mut self, rank: u32) {
        let seat = self.seat_mut(rank);
        seat.is_dismissed = true;
        seat.channel.send(&Instruction::End);
        self.finish(rank);
    }

    /// Spares the other nodes the wait for one that has exited.
    pub(super) fn remove_node_of(&mut self, rank: u32) {
        if self.attendance.is_some()
            && rank > 0
            && let Some(address) = self.seat_mut(rank).node_address.take()
        {
            let leader = node::control(&Paths::new(&self.id, 0), 0);
            // This fails only if the node of rank 0 has exited too, which ends the job.
            thread::spawn(move || drop(leader.declare_dead(&address)));
        }
    }

    pub(super) fn on_leaving(&mut self, rank: u32, is_forced: bool) {
        if !self.can_do_without(rank) {
            let reason = if rank == 0 { NEEDS_RANK_0 } else { NEEDS_ALL_HOSTS };
            self.seats[&rank].channel.send(&Instruction::Stay(reason.into()));
            if is_forced {
                self.abort(Failure::from(ClusterError::CannotLeave {
                    rank,
                    host: self.host_of(rank),
                    reason,
                }));
            }
            return;
        }
        if self.presence(rank).is_given_up() {
            return;
        }
        complain(&format!("{} is leaving; the job takes back what it has there", self.host_of(rank)));
        self.set_presence(rank, Presence::Leaving);
        let inputs = self.sender.clone();
        if let Some(attendance) = &self.attendance {
            // Sending fails only after the hub has ended.
            attendance.await_evacuation(rank, move |news| drop(inputs.send(Input::Evacuation(rank, news))));
        }
    }

    pub(super) fn on_evacuation(&mut self, rank: u32, news: Evacuation) {
        match news {
            _ if self.seats[&rank].is_dismissed => {}
            Evacuation::Slow => {
                let message = format!(
                    "{} still has processes of the job; a large one takes time to return, and one that is stopped \
                     or waits for the child of a vfork cannot until it continues",
                    self.host_of(rank)
                );
                complain(&message);
                self.seats[&rank].channel.send(&Instruction::Delay(message));
            }
            Evacuation::Ended(Ok(())) => self.seats[&rank].channel.send(&Instruction::Leave),
            Evacuation::Ended(Err(error)) => self.fail_roster(error),
        }
    }

    pub(super) fn on_left(&mut self, rank: u32) {
        complain(&format!("{} has left the job", self.host_of(rank)));
        self.seat_mut(rank).node_address = None;
        self.set_presence(rank, Presence::Gone);
        self.dismiss(rank);
    }
}
