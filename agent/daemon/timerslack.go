package daemon

import (
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// timerSlack is how late the kernel may end a sleep of the agent's threads. While any goroutine runs, the Go runtime's
// monitor thread sleeps for 20 µs at a time. With the default slack of 50 µs, that causes half of the agent's wake-ups.
const timerSlack = 500 * time.Microsecond

// setTimerSlack applies timerSlack to all threads. It has no effect in a program that is linked with cgo.
func setTimerSlack() {
	_, _, _ = syscall.AllThreadsSyscall(unix.SYS_PRCTL, unix.PR_SET_TIMERSLACK, uintptr(timerSlack), 0)
}
