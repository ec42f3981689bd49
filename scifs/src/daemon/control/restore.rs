//! Restores an image through the control socket.
//!
//! The node answers the request with a series of [`RestoreEvent`]s. The client answers the first with a byte
//! that carries the image's descriptor, and cancels the restore by closing the connection.

use std::fs::File;
use std::io::{self, BufReader, IoSlice, IoSliceMut};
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
use scifs_control::protocol::{Request, Response, RestoreEvent};
use scifs_control::reports::checkpoint::Progress;
use scifs_control::{Client, ControlError};

use crate::checkpoint::image::Image;
use crate::checkpoint::restore::Restore;
use crate::daemon::departure::DELETION_DELAY_MAX;
use crate::services::Services;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// How long the client waits for a node that does not write.
const READ_TIMEOUT: Duration = Duration::from_secs(120);

fn send(socket: &UnixStream, event: RestoreEvent) -> io::Result<()> {
    Response::Restore(event).write_to(socket)
}

/// Restores an image for the user `uid`. Blocks.
pub(super) fn serve(services: &Services, uid: u32, socket: &UnixStream) -> io::Result<()> {
    send(socket, RestoreEvent::SendImage)?;
    let image = match Image::from_file(receive_file(socket)?, Path::new("the image")) {
        Ok(image) => image,
        Err(error) => return send(socket, RestoreEvent::Ended(Err(error.to_string()))),
    };
    let restore = &Restore::new(&image, services, DELETION_DELAY_MAX);
    let result = std::thread::scope(|scope| {
        let (running, ended) = crossbeam_channel::bounded::<()>(0);
        let report = move || {
            while ended.recv_timeout(PROGRESS_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if send(socket, RestoreEvent::Progress(restore.progress())).is_err() {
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
    send(socket, RestoreEvent::Ended(result.map_err(|error| error.to_string())))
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

/// Asks a node to restore an image, and waits for the result. Returns a warning if the files lack some of
/// their reservations.
pub fn restore(
    node: &Client,
    image: &Image,
    mut on_progress: impl FnMut(Progress),
) -> Result<Option<String>, String> {
    let no_result = |error: io::Error| format!("the node did not report a result: {error}");
    let socket = node.send(&Request::Restore, READ_TIMEOUT).map_err(|error| error.to_string())?;
    let mut from = BufReader::new(&socket);
    loop {
        match Response::read_from(&mut from).map_err(no_result)? {
            Response::Restore(RestoreEvent::SendImage) => send_file(&socket, image).map_err(no_result)?,
            Response::Restore(RestoreEvent::Progress(progress)) => on_progress(progress),
            Response::Restore(RestoreEvent::Ended(result)) => return result,
            Response::Refused(refusal) => return Err(ControlError::Refused(refusal).to_string()),
            _ => return Err(ControlError::UnexpectedResponse.to_string()),
        }
    }
}

fn send_file(socket: &UnixStream, file: impl AsFd) -> io::Result<()> {
    let files = [file.as_fd()];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&files));
    rustix::net::sendmsg(socket, &[IoSlice::new(&[0])], &mut control, SendFlags::NOSIGNAL)?;
    Ok(())
}
