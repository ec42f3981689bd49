//! A transport for the JDK's debug agent that only the JVM's own user can connect to.
//!
//! It implements version 1.0 of `jdwpTransport.h` on an abstract Unix socket, whose name is the agent's
//! `address`. The launcher connects debuggers to that socket.

use std::ffi::{CStr, c_char, c_void};
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::ptr;
use std::sync::{Arc, OnceLock};

use jni::sys::{JNI_EVERSION, JNI_OK, jboolean, jint, jlong};
use parking_lot::Mutex;

const VERSION: jint = 0x0001_0000;
const HANDSHAKE: &[u8; 14] = b"JDWP-Handshake";
const HEADER_BYTES: usize = 11;
const REPLY_FLAG: u8 = 0x80;

/// `jdwpTransportError`
#[repr(C)]
enum Status {
    Done = 0,
    IoError = 202,
}

/// `jdwpCmdPacket`. The length includes the header.
#[derive(Clone, Copy)]
#[repr(C)]
struct Command {
    length: jint,
    id: jint,
    flags: u8,
    set: u8,
    number: u8,
    data: *mut u8,
}

/// `jdwpReplyPacket`
#[derive(Clone, Copy)]
#[repr(C)]
struct Reply {
    length: jint,
    id: jint,
    flags: u8,
    error: u16,
    data: *mut u8,
}

/// `jdwpPacket`
#[repr(C)]
union Packet {
    command: Command,
    reply: Reply,
}

/// The start of `jdwpTransportCallback`. The agent frees what the transport returns to it.
#[derive(Clone, Copy)]
#[repr(C)]
struct Allocator {
    allocate: extern "C" fn(jint) -> *mut u8,
}

/// `jdwpTransportEnv`. A JVM has one transport, whose state is in the statics below.
type Env = *const &'static Functions;

/// `jdwpTransportNativeInterface_`
#[repr(C)]
struct Functions {
    reserved: usize,
    get_capabilities: extern "C" fn(Env, &mut u32) -> Status,
    attach: extern "C" fn(Env, *const c_char, jlong, jlong) -> Status,
    start_listening: unsafe extern "C" fn(Env, *const c_char, &mut *mut u8) -> Status,
    stop_listening: extern "C" fn(Env) -> Status,
    accept: extern "C" fn(Env, jlong, jlong) -> Status,
    is_open: extern "C" fn(Env) -> jboolean,
    close: extern "C" fn(Env) -> Status,
    read_packet: unsafe extern "C" fn(Env, *mut Packet) -> Status,
    write_packet: unsafe extern "C" fn(Env, *const Packet) -> Status,
    get_last_error: extern "C" fn(Env, &mut *mut u8) -> Status,
}

static FUNCTIONS: &Functions = &Functions {
    reserved: 0,
    get_capabilities,
    attach,
    start_listening,
    stop_listening,
    accept,
    is_open,
    close,
    read_packet,
    write_packet,
    get_last_error,
};

static ALLOCATOR: OnceLock<Allocator> = OnceLock::new();
static LISTENER: OnceLock<UnixListener> = OnceLock::new();
static CONNECTION: Mutex<Option<Arc<UnixStream>>> = Mutex::new(None);
static LAST_ERROR: Mutex<String> = Mutex::new(String::new());

#[unsafe(export_name = "jdwpTransport_OnLoad")]
extern "C" fn on_load(_jvm: *mut c_void, allocator: &Allocator, version: jint, env: &mut Env) -> jint {
    // The agent then offers an older version.
    if version != VERSION {
        return JNI_EVERSION;
    }
    ALLOCATOR.get_or_init(|| *allocator);
    *env = &raw const FUNCTIONS;
    JNI_OK
}

fn status_of(result: io::Result<()>) -> Status {
    match result {
        Ok(()) => Status::Done,
        Err(error) => {
            *LAST_ERROR.lock() = error.to_string();
            Status::IoError
        }
    }
}

/// Copies bytes to memory that the agent will free.
fn give_to_agent(bytes: &[u8]) -> io::Result<*mut u8> {
    if bytes.is_empty() {
        return Ok(ptr::null_mut());
    }
    let allocator = ALLOCATOR.get().expect("the agent has loaded the transport");
    let copy = (allocator.allocate)(jint::try_from(bytes.len()).map_err(io::Error::other)?);
    if copy.is_null() {
        return Err(io::ErrorKind::OutOfMemory.into());
    }
    // SAFETY: the new allocation has room for the bytes.
    unsafe { ptr::copy_nonoverlapping(bytes.as_ptr(), copy, bytes.len()) };
    Ok(copy)
}

fn connection() -> io::Result<Arc<UnixStream>> {
    CONNECTION.lock().clone().ok_or_else(|| io::ErrorKind::NotConnected.into())
}

extern "C" fn get_capabilities(_: Env, supported_timeouts: &mut u32) -> Status {
    *supported_timeouts = 0;
    Status::Done
}

extern "C" fn attach(_: Env, _address: *const c_char, _timeout: jlong, _handshake_timeout: jlong) -> Status {
    status_of(Err(io::Error::other("this transport needs server=y")))
}

/// # Safety
///
/// The address must be a C string.
unsafe extern "C" fn start_listening(_: Env, address: *const c_char, actual: &mut *mut u8) -> Status {
    // SAFETY: see above.
    let name = unsafe { CStr::from_ptr(address) };
    status_of(listen(name).map(|copy| *actual = copy))
}

fn listen(name: &CStr) -> io::Result<*mut u8> {
    if LISTENER.get().is_none() {
        let listener = UnixListener::bind_addr(&SocketAddr::from_abstract_name(name.to_bytes())?)?;
        LISTENER.get_or_init(|| listener);
    }
    give_to_agent(name.to_bytes_with_nul())
}

/// Keeps the socket for the next debugger, because another user could otherwise take its name.
extern "C" fn stop_listening(_: Env) -> Status {
    Status::Done
}

extern "C" fn accept(_: Env, _timeout: jlong, _handshake_timeout: jlong) -> Status {
    let listener = LISTENER.get().expect("the agent listens before it accepts");
    loop {
        let stream = match listener.accept() {
            Ok((stream, _)) => stream,
            Err(error) => return status_of(Err(error)),
        };
        // The agent would end the JVM if a bad connection were reported to it.
        if greet(&stream).is_ok() {
            *CONNECTION.lock() = Some(Arc::new(stream));
            return Status::Done;
        }
    }
}

fn greet(mut stream: &UnixStream) -> io::Result<()> {
    if rustix::net::sockopt::socket_peercred(stream)?.uid != rustix::process::geteuid() {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    let mut greeting = [0; HANDSHAKE.len()];
    stream.read_exact(&mut greeting)?;
    if greeting != *HANDSHAKE {
        return Err(io::ErrorKind::InvalidData.into());
    }
    stream.write_all(HANDSHAKE)
}

extern "C" fn is_open(_: Env) -> jboolean {
    CONNECTION.lock().is_some()
}

extern "C" fn close(_: Env) -> Status {
    if let Some(stream) = CONNECTION.lock().take() {
        // This wakes the thread that reads packets. It fails only if the debugger has disconnected.
        let _ = stream.shutdown(Shutdown::Both);
    }
    Status::Done
}

/// # Safety
///
/// The packet must be writable.
unsafe extern "C" fn read_packet(_: Env, packet: *mut Packet) -> Status {
    let received = match connection().and_then(|stream| receive(&stream)) {
        Ok(received) => received,
        // A length of zero tells the agent that the debugger has disconnected.
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            Packet { reply: Reply { length: 0, id: 0, flags: 0, error: 0, data: ptr::null_mut() } }
        }
        Err(error) => return status_of(Err(error)),
    };
    // SAFETY: see above.
    unsafe { packet.write(received) };
    Status::Done
}

fn read_array<const BYTES: usize>(mut stream: &UnixStream) -> io::Result<[u8; BYTES]> {
    let mut bytes = [0; BYTES];
    stream.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn receive(mut stream: &UnixStream) -> io::Result<Packet> {
    let length = jint::from_be_bytes(read_array(stream)?);
    let id = jint::from_be_bytes(read_array(stream)?);
    let [flags, first, second] = read_array(stream)?;
    if length < HEADER_BYTES as jint {
        return Err(io::Error::other("the debugger has sent a packet that is shorter than its header"));
    }
    let mut data = vec![0; length as usize - HEADER_BYTES];
    stream.read_exact(&mut data)?;
    let data = give_to_agent(&data)?;
    Ok(if flags & REPLY_FLAG == 0 {
        Packet { command: Command { length, id, flags, set: first, number: second, data } }
    } else {
        Packet { reply: Reply { length, id, flags, error: u16::from_be_bytes([first, second]), data } }
    })
}

/// # Safety
///
/// The packet's flags must tell its variant, and its length must be that of the header and the data.
unsafe extern "C" fn write_packet(_: Env, packet: *const Packet) -> Status {
    // SAFETY: the variants differ only in the two bytes after the flags. For the rest, see above.
    let bytes = unsafe {
        let Packet { reply: Reply { length, id, flags, data, .. } } = *packet;
        let details = if flags & REPLY_FLAG == 0 {
            [(*packet).command.set, (*packet).command.number]
        } else {
            (*packet).reply.error.to_be_bytes()
        };
        let data = match length as usize - HEADER_BYTES {
            0 => &[],
            data_bytes => std::slice::from_raw_parts(data, data_bytes),
        };
        [&length.to_be_bytes()[..], &id.to_be_bytes(), &[flags], &details, data].concat()
    };
    status_of(connection().and_then(|stream| (&*stream).write_all(&bytes)))
}

extern "C" fn get_last_error(_: Env, message: &mut *mut u8) -> Status {
    let text = format!("{}\0", LAST_ERROR.lock());
    status_of(give_to_agent(text.as_bytes()).map(|copy| *message = copy))
}
