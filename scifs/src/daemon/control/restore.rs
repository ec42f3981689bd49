//! Restores an image through the control socket.
//!
//! After the request `restore`, the node sends one [`Reply`] per line as JSON. The client answers the first
//! with a byte that carries the image's descriptor, and cancels the restore by closing the connection.

use std::fs::File;
use std::io::{self, BufRead, BufReader, IoSlice, IoSliceMut, Write};
use std::mem::MaybeUninit;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use crossbeam_channel::RecvTimeoutError;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags,
};
use serde::{Deserialize, Serialize};

use crate::checkpoint::image::{Image, Progress};
use crate::checkpoint::restore::Restore;
use crate::daemon::departure::DELETION_DELAY_MAX;
use crate::services::Services;

pub(super) const REQUEST: &str = "restore";

const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// How long the client waits for a node that does not write.
const READ_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Serialize, Deserialize)]
enum Reply {
    SendImage,
    Progress(Progress),
    /// A successful restore may come with a warning.
    Ended(Result<Option<String>, String>),
}

fn send(mut socket: &UnixStream, reply: &Reply) -> io::Result<()> {
    socket.write_all(format!("{}\n", serde_json::json!(reply)).as_bytes())
}

/// Restores an image for the user `uid`. Blocks. A node that is starting or rejoining has no services.
pub(super) fn serve(services: Option<&Services>, uid: u32, socket: &UnixStream) -> io::Result<()> {
    let Some(services) = services else {
        return send(socket, &Reply::Ended(Err("the node is joining its cluster; try again shortly".into())));
    };
    send(socket, &Reply::SendImage)?;
    let image = match Image::from_file(receive_file(socket)?, Path::new("the image")) {
        Ok(image) => image,
        Err(error) => return send(socket, &Reply::Ended(Err(error.to_string()))),
    };
    let restore = &Restore::new(&image, services, DELETION_DELAY_MAX);
    let result = std::thread::scope(|scope| {
        let (running, ended) = crossbeam_channel::bounded::<()>(0);
        let report = move || {
            while ended.recv_timeout(PROGRESS_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if send(socket, &Reply::Progress(restore.progress())).is_err() {
                    return restore.cancel();
                }
            }
        };
        std::thread::Builder::new().name("restore-report".into()).spawn_scoped(scope, report)?;
        let result = restore.run(uid).map(|()| restore.unreserved().map(ToString::to_string));
        drop(running);
        io::Result::Ok(result)
    })?;
    // The client may write to the image as soon as it has the result.
    drop(image);
    send(socket, &Reply::Ended(result.map_err(|error| error.to_string())))
}

fn receive_file(socket: &UnixStream) -> io::Result<File> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    rustix::net::recvmsg(socket, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let file = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut files) => files.next().map(File::from),
        _ => None,
    });
    file.ok_or(io::ErrorKind::InvalidInput.into())
}

/// Asks the node with this control socket to restore an image, and waits for the result. Returns a warning
/// if the files lack some of their reservations.
pub fn restore(
    socket: &Path,
    image: &Image,
    mut on_progress: impl FnMut(Progress),
) -> Result<Option<String>, String> {
    let mut exchange = || {
        let mut socket = &UnixStream::connect(socket)?;
        socket.set_read_timeout(Some(READ_TIMEOUT))?;
        socket.write_all(format!("{REQUEST}\n").as_bytes())?;
        for line in BufReader::new(socket).lines() {
            match serde_json::from_str(&line?)? {
                Reply::SendImage => send_file(socket, image)?,
                Reply::Progress(progress) => on_progress(progress),
                Reply::Ended(result) => return Ok(result),
            }
        }
        Err(io::Error::other("it has closed the connection"))
    };
    exchange().unwrap_or_else(|error| Err(format!("the node did not report a result: {error}")))
}

fn send_file(socket: &UnixStream, file: impl AsFd) -> io::Result<()> {
    let (files, mut space) = ([file.as_fd()], [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))]);
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&files));
    rustix::net::sendmsg(socket, &[IoSlice::new(&[0])], &mut control, SendFlags::NOSIGNAL)?;
    Ok(())
}
