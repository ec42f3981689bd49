//! Reads the referents of phantom references.
//!
//! HotSpot's JNI knows the strength of this field, and applies the barrier that each collector needs. Its
//! compilers take a load through `Unsafe` for a strong one, which could revive an object that ZGC has given up.

use std::sync::OnceLock;

use jni::objects::{JClass, JFieldID, JObject};
use jni::signature::JavaType;
use jni::{Env, NativeMethod, jni_sig, jni_str, native_method};

use crate::{Outcome, or_fail};

export! {
    fn referent_of(reference: JObject) -> JObject;
}

fn referent_of<'l>(env: &mut Env<'l>, _: JClass<'l>, reference: JObject<'l>) -> Outcome<JObject<'l>> {
    static REFERENT: OnceLock<JFieldID> = OnceLock::new();
    let field = *REFERENT.get_or_init(|| {
        let class = or_fail(env.get_object_class(&reference));
        or_fail(env.get_field_id(class, jni_str!("referent"), jni_sig!("Ljava/lang/Object;")))
    });
    // SAFETY: the caller passes a `Reference`. That class declares the field, and is never unloaded.
    unsafe { env.get_field_unchecked(&reference, field, JavaType::Object) }?.l()
}
