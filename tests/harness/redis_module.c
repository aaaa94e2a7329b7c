/* A Redis module whose commands describe their keys in the ways that modules can. Each one sets keys to "module".
 * Debian has no package with redismodule.h, so this file declares the few parts of the interface that it uses. */
#include <stddef.h>
#include <stdint.h>
#include <strings.h>

typedef int Handler(void *context, void **words, int count);

enum { READS = 1, OVERWRITES = 4 };
enum { AT_INDEX = 2, AFTER_KEYWORD = 3 };

/* Without a way to find more keys, a specification names one. */
struct key_spec {
    const char *notes;
    uint64_t flags;
    int begin;
    union { int index; struct { const char *word; int from; } keyword; } at;
    int find, find_numbers[3];
};
struct sizes { int version; size_t history, key_spec, argument; };
struct description {
    const struct sizes *sizes;
    const void *texts[5];
    int arity;
    struct key_spec *key_specs;
    void *arguments;
};

static void (*SetModuleAttribs)(void *, const char *, int, int);
static int (*CreateCommand)(void *, const char *, Handler *, const char *, int, int, int);
static void *(*GetCommand)(void *, const char *);
static int (*SetCommandInfo)(void *, const struct description *);
static int (*IsKeysPositionRequest)(void *);
static void (*KeyAtPos)(void *, int);
static void *(*Call)(void *, const char *, const char *, ...);
static void (*FreeCallReply)(void *);
static const char *(*StringPtrLen)(void *, size_t *);
static int (*ReplyWithSimpleString)(void *, const char *);

static int set(void *context, void **keys, int count) {
    for (int at = 0; at < count; at++) FreeCallReply(Call(context, "SET", "sc", keys[at], "module"));
    return ReplyWithSimpleString(context, "OK");
}

static int set_first(void *context, void **words, int count) {
    return set(context, words + 1, count > 1);
}

/* The table has only the first key. The server learns of the others by calling this function. */
static int set_all(void *context, void **words, int count) {
    if (!IsKeysPositionRequest(context)) return set(context, words + 1, count - 1);
    for (int at = 1; at < count; at++) KeyAtPos(context, at);
    return 0;
}

/* Sets the key after the last TO, or the first key. */
static int set_target(void *context, void **words, int count) {
    int target = 1;
    for (int at = 2; at + 1 < count; at += 2)
        if (!strcasecmp(StringPtrLen(words[at], nullptr), "TO")) target = at + 1;
    return set(context, words + target, count > 1);
}

static int describe(void *context, const char *name, struct key_spec *key_specs) {
    static const struct sizes sizes = {1, 0, sizeof(struct key_spec), 0};
    struct description description = {.sizes = &sizes, .key_specs = key_specs};
    return SetCommandInfo(GetCommand(context, name), &description);
}

int RedisModule_OnLoad(void *context) {
    int (*find)(const char *, void *) = *(typeof(find) *)context;
#define FIND(name) if (find("RedisModule_" #name, &name)) return 1
    FIND(SetModuleAttribs); FIND(CreateCommand); FIND(GetCommand); FIND(SetCommandInfo); FIND(IsKeysPositionRequest);
    FIND(KeyAtPos); FIND(Call); FIND(FreeCallReply); FIND(StringPtrLen); FIND(ReplyWithSimpleString);
    SetModuleAttribs(context, "test", 1, 1);
    struct key_spec source = {.flags = READS, .begin = AT_INDEX, .at.index = 1};
    struct key_spec target = {.flags = OVERWRITES, .begin = AFTER_KEYWORD, .at.keyword = {"TO", 2}};
    return CreateCommand(context, "test.plain", set_first, "write", 1, 1, 1)
        || CreateCommand(context, "test.unflagged", set_first, "", 1, 1, 1)
        || CreateCommand(context, "test.understated", set_first, "write", 1, 1, 1)
        || describe(context, "test.understated", (struct key_spec[]){source, {}})
        || CreateCommand(context, "test.moving", set_all, "write getkeys-api", 1, 1, 1)
        || CreateCommand(context, "test.keyword", set_target, "write", 1, 1, 1)
        || describe(context, "test.keyword", (struct key_spec[]){source, target, {}});
}
