/* A Redis module whose commands work in a thread: each waits until the key "go" exists, and then sets its key to "late".
 * The key "begun" counts the commands. */
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

typedef int Handler(void *context, void **words, int count);

static void (*SetModuleAttribs)(void *, const char *, int, int);
static int (*CreateCommand)(void *, const char *, Handler *, const char *, int, int, int);
static void *(*Call)(void *, const char *, const char *, ...);
static long long (*CallReplyInteger)(void *);
static void (*FreeCallReply)(void *);
static const char *(*StringPtrLen)(void *, size_t *);
static int (*ReplyWithSimpleString)(void *, const char *);
static void *(*BlockClient)(void *, Handler *, Handler *, void *, long long);
static int (*UnblockClient)(void *, void *);
static void *(*GetThreadSafeContext)(void *);
static void (*FreeThreadSafeContext)(void *);
static void (*ThreadSafeContextLock)(void *);
static void (*ThreadSafeContextUnlock)(void *);

struct job { void *client, *context; char *key; };

static void *work(void *argument) {
    struct job *job = argument;
    for (bool is_done = false; !is_done; usleep(5000)) {
        ThreadSafeContextLock(job->context);
        void *go = Call(job->context, "EXISTS", "c", "go");
        is_done = CallReplyInteger(go);
        FreeCallReply(go);
        if (is_done) {
            FreeCallReply(Call(job->context, "SET", "cc", job->key, "late"));
            FreeThreadSafeContext(job->context);
        }
        ThreadSafeContextUnlock(nullptr);
    }
    UnblockClient(job->client, nullptr);
    free(job->key);
    free(job);
    return nullptr;
}

static int reply(void *context, void **, int) {
    return ReplyWithSimpleString(context, "OK");
}

static int begin(void *context, void **words, int count) {
    struct job *job = malloc(sizeof *job);
    pthread_t thread;
    FreeCallReply(Call(context, "INCR", "c", "begun"));
    /* CLIENT UNBLOCK needs the second callback. */
    job->client = BlockClient(context, reply, reply, nullptr, 0);
    job->context = GetThreadSafeContext(job->client);
    job->key = strdup(StringPtrLen(words[count - 1], nullptr));
    return pthread_create(&thread, nullptr, work, job) || pthread_detach(thread);
}

int RedisModule_OnLoad(void *context) {
    int (*find)(const char *, void *) = *(typeof(find) *)context;
#define FIND(name) if (find("RedisModule_" #name, &name)) return 1
    FIND(SetModuleAttribs); FIND(CreateCommand); FIND(Call); FIND(CallReplyInteger); FIND(FreeCallReply);
    FIND(StringPtrLen); FIND(ReplyWithSimpleString); FIND(BlockClient); FIND(UnblockClient); FIND(GetThreadSafeContext);
    FIND(FreeThreadSafeContext); FIND(ThreadSafeContextLock); FIND(ThreadSafeContextUnlock);
    SetModuleAttribs(context, "threads", 1, 1);
    /* Redis 6 refuses this flag. */
    CreateCommand(context, "threads.bset", begin, "write blocking", 1, 1, 1);
    return CreateCommand(context, "threads.set", begin, "write", 1, 1, 1);
}
