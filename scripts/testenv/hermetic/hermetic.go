// Package hermetic makes a test program independent of its user's environment. The tests of every package import it for
// this side effect. It has no effect on other programs.
//
// The tests and their child processes get umask 022, UTC, the C.UTF-8 locale and /tmp as the temporary directory. They
// see no proxy, and none of the variables that configure the product. A test that needs another value sets it itself.
//
// With MXSHIELD_TEST_KEEP_ENV=1, nothing is changed. The package sets that variable, so that a test program that runs
// as the child of a test keeps the environment that the test gave it.
package hermetic

import (
	"math"
	"os"
	"path"
	"runtime/debug"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/internal/download"
)

const keepVariable = "MXSHIELD_TEST_KEEP_ENV"

// removedVariables has the patterns of the variables that tests do not inherit.
var removedVariables = []string{
	// The product's settings.
	"MXSHIELD_CONTAINER", "MXSHIELD_PINS", "MXSHIELD_REPORTER", "MXSHIELD_SOCKET", "MXSHIELD_STATE_DIR",
	"MXSHIELD_WEB_*", "SOURCE_DATE_EPOCH", "GOGC", "GOMEMLIMIT", "GOTRACEBACK",

	// What systemd, a container runtime or sudo tells a process. git and the Makefile need SUDO_UID and SUDO_GID.
	"JOURNAL_STREAM", "LISTEN_*", "NOTIFY_SOCKET", "RUNTIME_DIRECTORY", "STATE_DIRECTORY", "WATCHDOG_*",
	"container", "SUDO_COMMAND", "SUDO_USER",

	// The terminal and the locale.
	"TERM", "COLORTERM", "NO_COLOR", "CLICOLOR*", "COLUMNS", "LINES", "PAGER", "LESS*", "TMUX*", "LANGUAGE", "LC_*",

	// The settings of programs that tests run. git sets its variables when it runs a hook.
	"BASH_ENV", "ENV", "CDPATH", "PROMPT_COMMAND", "POSIXLY_CORRECT", "MAIL_CONFIG", "SYSTEMD_*", "GROFF_*",
	"GZIP", "BZIP", "BZIP2", "XZ_*", "TAR_OPTIONS", "MAKEFLAGS", "DESTDIR", "PREFIX", "VERSION", "BIN",
	"GIT_DIR", "GIT_INDEX_FILE", "GIT_WORK_TREE",
}

func init() {
	if !testing.Testing() || os.Getenv(keepVariable) != "" {
		return
	}
	os.Setenv(keepVariable, "1")

	for _, variable := range os.Environ() {
		name, _, _ := strings.Cut(variable, "=")
		if isRemoved(name) {
			os.Unsetenv(name)
		}
	}
	download.HideProxy()
	os.Setenv("LANG", "C.UTF-8")

	// The runtime has already read GOGC and GOMEMLIMIT.
	debug.SetGCPercent(100)
	debug.SetMemoryLimit(math.MaxInt64)

	// Package time may already have read TZ.
	os.Setenv("TZ", "UTC")
	time.Local = time.FixedZone("UTC", 0)

	syscall.Umask(0o022)
	useSystemTempDir()
}

func isRemoved(name string) bool {
	return slices.ContainsFunc(removedVariables, func(pattern string) bool {
		matches, _ := path.Match(pattern, name) // the patterns are valid
		return matches
	})
}

// useSystemTempDir replaces the user's temporary directory, which may be too long for the path of a socket, need
// quoting in scripts, or be inaccessible to the other users that a test runs as. The user's choice stays in effect if
// tests cannot create and run programs in /tmp.
func useSystemTempDir() {
	const dir = "/tmp"
	const writeAccess = 2 // W_OK of access(2)
	if syscall.Access(dir, writeAccess) != nil {
		return
	}

	var fs syscall.Statfs_t
	if err := syscall.Statfs(dir, &fs); err != nil || fs.Flags&syscall.MS_NOEXEC != 0 {
		return
	}

	os.Setenv("TMPDIR", dir)
	os.Unsetenv("GOTMPDIR") // t.TempDir prefers it
}
