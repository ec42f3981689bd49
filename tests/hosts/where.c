/* A library that tells whether a process of `scifs spread` is on another rank than 0. Python calls it through
 * ctypes. Other programs preload it, and add their names to the file AWAY_LOG if they end there. */
#include "../../spread/tests/scenario.h"

#include <fcntl.h>

int is_away(void) { return is_remote(); }

__attribute__((destructor)) static void log_if_away(void) {
    const char *path = getenv("AWAY_LOG");
    if (!path || !is_remote()) return;
    int log = open(path, O_WRONLY | O_CREAT | O_APPEND, 0600);
    CHECK(log >= 0 && dprintf(log, "%s\n", program_invocation_short_name) > 0 && close(log) == 0);
}
