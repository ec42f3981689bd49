/* The library of scenarios.NativeBarriers. It reaches shared objects without getting them as arguments. */
#include <jni.h>
#include <pthread.h>
#include <stdlib.h>

#define METHOD(name) Java_scenarios_NativeBarriers_00024Library_##name
#define CLASS(name) "scenarios/NativeBarriers$" name
#define OBJECT "Ljava/lang/Object;"
#define JNI(function, ...) (*env)->function(env, __VA_ARGS__)

/* The fields of each type are named after its descriptor. */
#define EACH_TYPE(DO) \
  DO(Boolean, jboolean, "Z") DO(Byte, jbyte, "B") DO(Char, jchar, "C") DO(Short, jshort, "S") \
  DO(Int, jint, "I") DO(Long, jlong, "J") DO(Float, jfloat, "F") DO(Double, jdouble, "D")

/* Inverts a boolean, and makes a number negative. */
#define CHANGE(value) _Generic((value), jboolean: !(value), default: -(value) - 1)

static JavaVM *vm;
static jclass statics;
static jobject kept;
static jweak weak;

static jfieldID id(JNIEnv *env, jobject object, const char *name, const char *type) {
  return JNI(GetFieldID, JNI(GetObjectClass, object), name, type);
}

static jobject next(JNIEnv *env, jobject object) {
  return JNI(GetObjectField, object, id(env, object, "next", OBJECT));
}

static jobject root(JNIEnv *env) {
  return JNI(GetStaticObjectField, statics, JNI(GetStaticFieldID, statics, "root", OBJECT));
}

static void increment(JNIEnv *env, jobject object) {
  jfieldID field = id(env, object, "I", "I");
  JNI(SetIntField, object, field, JNI(GetIntField, object, field) + 1);
}

jint JNI_OnLoad(JavaVM *loading, void *reserved) {
  JNIEnv *env;
  vm = loading;
  (*vm)->GetEnv(vm, (void **)&env, JNI_VERSION_1_8);
  if (getenv("BARRIERS_ARE_LOADED")) {
    JNI(FatalError, "this process has loaded two copies of the library");
  }
  setenv("BARRIERS_ARE_LOADED", "1", 1);
  statics = JNI(NewGlobalRef, JNI(FindClass, CLASS("Statics")));
  jfieldID greeting = JNI(GetStaticFieldID, statics, "greeting", OBJECT);
  jfieldID reply = JNI(GetStaticFieldID, statics, "reply", OBJECT);
  JNI(SetStaticObjectField, statics, reply, next(env, JNI(GetStaticObjectField, statics, greeting)));
  return JNI_VERSION_1_8;
}

static void change_fields(JNIEnv *env, jobject object) {
#define CHANGE_FIELD(Type, type, name) { \
    jfieldID field = id(env, object, name, name); \
    type value = JNI(Get##Type##Field, object, field); \
    JNI(Set##Type##Field, object, field, CHANGE(value)); \
  }
  EACH_TYPE(CHANGE_FIELD)
  JNI(SetObjectField, object, id(env, object, "moved", OBJECT), next(env, object));
  JNI(SetObjectField, object, id(env, object, "cleared", OBJECT), NULL);
}

void METHOD(changeFields)(JNIEnv *env, jclass library) {
  change_fields(env, next(env, next(env, root(env))));
}

void METHOD(changeStatics)(JNIEnv *env, jclass library, jobject reflected) {
#define CHANGE_STATIC(Type, type, name) { \
    jfieldID field = JNI(GetStaticFieldID, statics, name, name); \
    type value = JNI(GetStatic##Type##Field, statics, field); \
    JNI(SetStatic##Type##Field, statics, field, CHANGE(value)); \
  }
  EACH_TYPE(CHANGE_STATIC)
  JNI(SetStaticObjectField, statics, JNI(FromReflectedField, reflected), next(env, root(env)));
}

/* Changes the last element and the first three, but discards the change of the second. */
void METHOD(changeArrays)(JNIEnv *env, jclass library) {
  jobjectArray arrays = next(env, root(env));
  int index = 0;
#define CHANGE_ARRAY(Type, type, name) { \
    jarray array = JNI(GetObjectArrayElement, arrays, index++); \
    jsize last = JNI(GetArrayLength, array) - 1; \
    type value; \
    JNI(Get##Type##ArrayRegion, array, last, 1, &value); \
    value = CHANGE(value); \
    JNI(Set##Type##ArrayRegion, array, last, 1, &value); \
    type *elements = JNI(Get##Type##ArrayElements, array, NULL); \
    elements[0] = CHANGE(elements[0]); \
    JNI(Release##Type##ArrayElements, array, elements, JNI_COMMIT); \
    elements[1] = CHANGE(elements[1]); \
    JNI(Release##Type##ArrayElements, array, elements, JNI_ABORT); \
    elements = JNI(GetPrimitiveArrayCritical, array, NULL); \
    elements[2] = CHANGE(elements[2]); \
    JNI(ReleasePrimitiveArrayCritical, array, elements, 0); \
  }
  EACH_TYPE(CHANGE_ARRAY)
}

void METHOD(changeReferences)(JNIEnv *env, jclass library) {
  jobjectArray array = next(env, root(env));
  JNI(SetObjectArrayElement, array, 0, JNI(GetObjectArrayElement, array, 1));
  JNI(SetObjectArrayElement, array, 2, NULL);
  JNI(SetObjectArrayElement, array, 3, array);
}

/* Like zstd-jni, this uses fields while it is in a critical region. */
void METHOD(copyCritically)(JNIEnv *env, jclass library) {
  jobject holder = root(env);
  jfieldID count = id(env, holder, "I", "I");
  jarray source = JNI(GetObjectArrayElement, next(env, holder), 0);
  jarray target = JNI(GetObjectArrayElement, next(env, holder), 1);
  jint *to = JNI(GetPrimitiveArrayCritical, target, NULL);
  jint *from = JNI(GetPrimitiveArrayCritical, source, NULL);
  to[0] = from[0];
  from[0] = 0;
  JNI(ReleasePrimitiveArrayCritical, source, from, JNI_ABORT);
  JNI(SetIntField, holder, count, 10);
  JNI(SetIntField, holder, count, JNI(GetIntField, holder, count) + 1);
  JNI(ReleasePrimitiveArrayCritical, target, to, 0);
}

void METHOD(copyThroughSystem)(JNIEnv *env, jclass library) {
  jobject arrays = next(env, root(env));
  jclass system = JNI(FindClass, "java/lang/System");
  jmethodID copy = JNI(GetStaticMethodID, system, "arraycopy", "(" OBJECT "I" OBJECT "II)V");
  jobject source = JNI(GetObjectArrayElement, arrays, 0);
  JNI(CallStaticVoidMethod, system, copy, source, 0, JNI(GetObjectArrayElement, arrays, 1), 1, 1);
}

void METHOD(readRegion)(JNIEnv *env, jclass library, jint start, jint count) {
  jint values[2];
  JNI(GetIntArrayRegion, next(env, root(env)), start, count, values);
}

void METHOD(releaseAfterThrowing)(JNIEnv *env, jclass library) {
  jarray array = next(env, root(env));
  JNI(MonitorEnter, array);
  jint *elements = JNI(GetIntArrayElements, array, NULL);
  elements[0] = 7;
  JNI(ThrowNew, JNI(FindClass, "java/lang/ArithmeticException"), "pending");
  JNI(ReleaseIntArrayElements, array, elements, 0);
  JNI(MonitorExit, array);
}

/* Creates an array and locks a new object, which another JVM uses before they are released. */
void METHOD(shareWhileHeld)(JNIEnv *env, jclass library) {
  jobject holder = JNI(AllocObject, JNI(FindClass, CLASS("Plain")));
  jarray array = JNI(NewIntArray, 2);
  JNI(SetObjectField, holder, id(env, holder, "next", OBJECT), array);
  JNI(MonitorEnter, holder);
  jint *elements = JNI(GetIntArrayElements, array, NULL);
  JNI(CallStaticVoidMethod, statics, JNI(GetStaticMethodID, statics, "share", "(" OBJECT ")V"), holder);
  elements[1] = 5;
  JNI(ReleaseIntArrayElements, array, elements, 0);
  increment(env, holder);
  JNI(MonitorExit, holder);
}

void METHOD(keep)(JNIEnv *env, jclass library) {
  jmethodID method = JNI(GetStaticMethodID, statics, "root", "()" OBJECT);
  kept = JNI(NewGlobalRef, JNI(CallStaticObjectMethod, statics, method));
}

/* Detaching releases the monitor. */
static void *change_kept(void *unused) {
  JNIEnv *env;
  (*vm)->AttachCurrentThread(vm, (void **)&env, NULL);
  JNI(MonitorEnter, kept);
  change_fields(env, next(env, kept));
  (*vm)->DetachCurrentThread(vm);
  return NULL;
}

void METHOD(changeKeptInNewThread)(JNIEnv *env, jclass library) {
  pthread_t thread;
  pthread_create(&thread, NULL, change_kept, NULL);
  pthread_join(thread, NULL);
}

void METHOD(incrementLocked)(JNIEnv *env, jclass library) {
  jobject counter = root(env);
  JNI(MonitorEnter, counter);
  JNI(MonitorEnter, counter);
  JNI(MonitorExit, counter);
  increment(env, counter);
  JNI(MonitorExit, counter);
}

void METHOD(lock)(JNIEnv *env, jclass library) {
  JNI(MonitorEnter, root(env));
}

void METHOD(unlock)(JNIEnv *env, jclass library) {
  JNI(MonitorExit, root(env));
}

void METHOD(keepWeakly)(JNIEnv *env, jclass library) {
  weak = JNI(NewWeakGlobalRef, next(env, root(env)));
}

jboolean METHOD(isCleared)(JNIEnv *env, jclass library) {
  return JNI(IsSameObject, weak, NULL);
}

void METHOD(readVolatileCritically)(JNIEnv *env, jclass library) {
  jobject holder = root(env);
  jfieldID field = id(env, holder, "I", "I");
  JNI(GetPrimitiveArrayCritical, JNI(NewIntArray, 1), NULL);
  JNI(GetIntField, holder, field);
}

jint METHOD(readDescriptor)(JNIEnv *env, jclass library) {
  jobject descriptor = root(env);
  return JNI(GetIntField, descriptor, id(env, descriptor, "fd", "I"));
}

jclass METHOD(define)(JNIEnv *env, jclass library, jobject loader, jbyteArray bytes) {
  jbyte *elements = JNI(GetByteArrayElements, bytes, NULL);
  jclass defined = JNI(DefineClass, CLASS("Defined"), loader, elements, JNI(GetArrayLength, bytes));
  JNI(ReleaseByteArrayElements, bytes, elements, JNI_ABORT);
  return defined;
}
