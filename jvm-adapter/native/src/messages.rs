//! The native methods for messages and for locating objects. The Java side chooses the handles.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jni::objects::{JByteArray, JClass, JIntArray};
use jni::strings::JNIString;
use jni::sys::{jboolean, jint, jlong};
use jni::{Env, NativeMethod, jni_str, native_method};
use parking_lot::Mutex;
use scifs_client::Error;
use scifs_client::messages::{self, Audience, Event, Promise, Subscription};

use crate::{Outcome, attachment, or_fail};

static SUBSCRIPTIONS: Mutex<BTreeMap<jlong, Arc<Subscription>>> = Mutex::new(BTreeMap::new());
static PROMISES: Mutex<BTreeMap<jlong, Promise>> = Mutex::new(BTreeMap::new());

export! {
    fn subscribe(handle: jlong, address: jlong);
    fn unsubscribe(handle: jlong);
    fn receive(handle: jlong, nanos: jlong) -> [jbyte];
    fn send(address: jlong, payload: jbyte[], is_for_one: jboolean) -> jint;
    fn promise(handle: jlong, address: jlong, payload: jbyte[], is_for_one: jboolean);
    fn settle(handle: jlong, is_sent: jboolean);
    fn holders(address: jlong, bytes: jlong) -> [jint];
    fn node_id() -> jint;
}

/// Throws an `IllegalStateException`, because the job can continue.
fn throw(env: &mut Env<'_>, reason: impl ToString) -> jni::errors::Error {
    let thrown =
        env.throw_new(jni_str!("java/lang/IllegalStateException"), JNIString::from(reason.to_string()));
    thrown.err().unwrap_or(jni::errors::Error::JavaException)
}

fn audience(is_for_one: jboolean) -> Audience {
    if is_for_one { Audience::One } else { Audience::All }
}

fn subscribe(env: &mut Env<'_>, _: JClass<'_>, handle: jlong, address: jlong) -> Outcome<()> {
    let subscription = Subscription::new(address as usize, 1).map_err(|error| throw(env, error))?;
    SUBSCRIPTIONS.lock().insert(handle, Arc::new(subscription));
    Ok(())
}

fn unsubscribe(_: &mut Env<'_>, _: JClass<'_>, handle: jlong) -> Outcome<()> {
    SUBSCRIPTIONS.lock().remove(&handle);
    Ok(())
}

fn receive<'l>(env: &mut Env<'l>, _: JClass<'l>, handle: jlong, nanos: jlong) -> Outcome<JByteArray<'l>> {
    let subscription = SUBSCRIPTIONS.lock().get(&handle).cloned();
    let subscription = subscription.ok_or_else(|| throw(env, "the subscription is closed"))?;
    // Waiting with a timeout takes four requests to the daemon instead of one.
    let timeout = (nanos != jlong::MAX).then(|| Duration::from_nanos(nanos as u64));
    match subscription.receive(timeout) {
        Ok(Event::Message(message)) => env.byte_array_from_slice(&[&[0][..], &message.payload].concat()),
        Ok(Event::Gap) => env.byte_array_from_slice(&[]),
        Err(Error::TimedOut | Error::Interrupted) => Ok(JByteArray::null()),
        Err(error) => Err(throw(env, error)),
    }
}

fn send(
    env: &mut Env<'_>,
    _: JClass<'_>,
    address: jlong,
    payload: JByteArray<'_>,
    is_for_one: jboolean,
) -> Outcome<jint> {
    let sent = messages::send(address as usize, 1, &env.convert_byte_array(&payload)?, audience(is_for_one));
    sent.map(|reached| reached as jint).map_err(|error| throw(env, error))
}

fn promise(
    env: &mut Env<'_>,
    _: JClass<'_>,
    handle: jlong,
    address: jlong,
    payload: JByteArray<'_>,
    is_for_one: jboolean,
) -> Outcome<()> {
    let promise = Promise::new(address as usize, 1, &env.convert_byte_array(&payload)?, audience(is_for_one));
    let promise = promise.map_err(|error| throw(env, error))?;
    PROMISES.lock().insert(handle, promise);
    Ok(())
}

fn settle(_: &mut Env<'_>, _: JClass<'_>, handle: jlong, is_sent: jboolean) -> Outcome<()> {
    let promise = PROMISES.lock().remove(&handle);
    if is_sent && let Some(promise) = promise {
        // The commit stands, and the subscribers learn of a failure through a gap.
        let _ = promise.send();
    }
    Ok(())
}

fn holders<'l>(env: &mut Env<'l>, _: JClass<'l>, address: jlong, bytes: jlong) -> Outcome<JIntArray<'l>> {
    let holders = messages::holders(address as usize, bytes as usize).map_err(|error| throw(env, error))?;
    let nodes: Vec<_> = holders.iter().map(|holder| holder.node as jint).collect();
    let array = JIntArray::new(env, nodes.len())?;
    array.set_region(env, 0, &nodes)?;
    Ok(array)
}

fn node_id(_: &mut Env<'_>, _: JClass<'_>) -> Outcome<jint> {
    Ok(or_fail(messages::local_node(attachment().heap.address())) as jint)
}
