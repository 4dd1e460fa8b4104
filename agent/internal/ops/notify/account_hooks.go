package notify

import (
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// lockReport is the line of output by which account_hook reports that it has locked the account. The exit status does
// not show that, because a hook may only open a ticket, for example.
const lockReport = "locked"

const (
	maxAlertWaitForLock = time.Minute            // how long an alert waits for the result of account_hook
	hookOrderInterval   = 100 * time.Millisecond // how often a waiting hook call checks whether it is next
)

// CallAccountHook runs the program configured as account_hook when an account appears to be compromised.
func (c *Collector) CallAccountHook(now time.Time, login, text string) {
	c.Notifier.CallHook(accountHook, now, login, text)
}

// CallUnlockHook runs the program configured as unlock_hook after an operator has marked a compromised account as safe.
func (c *Collector) CallUnlockHook(now time.Time, login, text string) {
	c.Notifier.CallHook(unlockHook, now, login, text)
}

// recordHookResult records the result of account_hook or unlock_hook in the account's incident.
func (c *Collector) recordHookResult(kind string, args []string, output string, err error) {
	if len(args) == 0 {
		return
	}

	now := c.opts.Table.TrustedNow(time.Now())
	switch kind {
	case accountHook:
		c.opts.Accounts.RecordLock(args[0], lockStateFrom(output, err), now)
	case unlockHook:
		c.opts.Accounts.RecordUnlock(args[0], err == nil, now)
	}
}

func lockStateFrom(output string, err error) string {
	if err != nil {
		return control.LockFailed
	}
	for line := range strings.Lines(output) {
		if strings.TrimSpace(line) == lockReport {
			return control.LockConfirmed
		}
	}
	return control.LockUnconfirmed
}

// isLocking reports whether a recent call of account_hook for login has not ended yet.
func (n *Notifier) isLocking(login string, now time.Time) bool {
	n.mu.Lock()
	defer n.mu.Unlock()

	isRecentCall := func(m *Message) bool {
		return len(m.Args) > 0 && strings.EqualFold(m.Args[0], login) && now.Sub(m.Time).Abs() < maxAlertWaitForLock
	}
	return slices.ContainsFunc(n.outboxes, func(box *outbox) bool {
		return box.channel.Kind == accountHook && slices.ContainsFunc(box.queue, isRecentCall)
	})
}

// hasEarlierAccountCallLocked reports whether the next message in box must wait for the other account hook. An unlock
// that overtook a lock would leave the account locked without an incident, and the reverse would undo a new lock.
func (n *Notifier) hasEarlierAccountCallLocked(box *outbox) bool {
	isAccountHook := func(o *outbox) bool { return o.channel.Kind == accountHook || o.channel.Kind == unlockHook }
	if !isAccountHook(box) {
		return false
	}

	return slices.ContainsFunc(n.outboxes, func(other *outbox) bool {
		return isAccountHook(other) && len(other.queue) > 0 && other.queue[0].Time.Before(box.queue[0].Time)
	})
}
