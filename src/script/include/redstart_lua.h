/* Additions to Lua 5.1.5. `build.rs` sets this file as LUA_USER_H, so each of Lua's source files includes it.
 *
 * Lua's sources stay unchanged. A macro puts a fast path in front of a function, which still handles all other cases.
 * Invariant: a fast path has the same result as Lua's function. That includes the order of a table's keys.
 */

/* Without alignment the interpreter loop takes up to 30% longer, depending on where the linker places it. */
#if defined(lvm_c) && defined(__x86_64__) && defined(__GNUC__) && !defined(__clang__)
#pragma GCC optimize("align-jumps=32", "align-loops=64")
#endif

#include "redstart/numbers.h"

#if defined(lapi_c) || defined(lstring_c) || defined(lvm_c)
/* Lua's internal headers need these types, which lua.h defines only after it includes this file. */
typedef LUA_NUMBER lua_Number;
typedef LUA_INTEGER lua_Integer;
typedef struct lua_Debug lua_Debug;
typedef void (*lua_Hook)(lua_State *, lua_Debug *);

#define REDSTART_INLINE static inline __attribute__((always_inline))
/* The only bit of `Table.marked` that the garbage collector does not use. See `redstart_mark_proxy`. */
#define REDSTART_PROXY 0x80
#endif

#if defined(lapi_c)
#include "redstart/api.h"
#elif defined(lstring_c)
#include "redstart/strings.h"
#elif defined(lvm_c)
#include "redstart/interpreter.h"
#endif
