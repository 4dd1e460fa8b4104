package commands

import (
	"bytes"
	"context"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// AllowName resolves every name except for one misspelled name and one whose DNS lookup times out.
func (d *fakeAgent) AllowName(_ context.Context, who, name string, dur time.Duration, forever bool, reason string) (control.Sender, error) {
	s := control.Sender{Rule: name, By: "root (uid 0)", Reason: reason, Since: fixedNow, Ranges: 2}
	if !forever {
		s.Until = fixedNow.Add(dur)
	}
	switch name {
	case "host:home.example.net":
		s.Used = 312
		s.LastUsed = fixedNow
	case "spf:slow.example.org":
		s.Ranges = 0
		s.Error = "DNS query timed out"
	case "host:typo.example.net":
		return s, &control.Error{
			Status: http.StatusBadRequest,
			Text:   "cannot allowlist " + name + ": the host has no IP address",
			Hint:   "check the spelling",
		}
	}
	d.nameAllows = append(d.nameAllows, s)
	return s, nil
}

func (d *fakeAgent) DisallowName(_, name string) (control.Sender, error) {
	for i := range d.nameAllows {
		if d.nameAllows[i].Rule == name {
			d.nameAllows = append(d.nameAllows[:i], d.nameAllows[i+1:]...)
			return control.Sender{Rule: name}, nil
		}
	}
	return control.Sender{}, &control.Error{
		Status: http.StatusNotFound,
		Text:   name + " is not on the allowlist; nothing was removed",
		Hint:   "run `mxshieldctl allow list` to see the allowlist",
	}
}

func (d *fakeAgent) UnblockAll(who string, q block.Query, hold time.Duration, reason string, count bool) (int, error) {
	list := d.table.Prefixes(q, fixedNow)
	if !count {
		_, err := d.Unblock(who, list, hold, reason)
		return len(list), err
	}
	return len(list), nil
}

// runWithoutSocketAccess runs a command that has no permission to open the control socket. Because root bypasses file
// permissions, the thread that starts the command, and only that thread, drops the capabilities for it.
func runWithoutSocketAccess(ts *testscript.TestScript, _ bool, args []string) {
	runtime.LockOSThread() // The thread is never unlocked, so it exits with its goroutine.
	sock := filepath.Join(ts.Getenv("WORK"), "sock")
	ts.Check(os.Chmod(sock, 0))
	defer func() { ts.Check(os.Chmod(sock, 0o660)) }()
	if testenv.Root.IsMet() {
		for _, c := range []uintptr{unix.CAP_DAC_OVERRIDE, unix.CAP_DAC_READ_SEARCH} {
			ts.Check(unix.Prctl(unix.PR_CAPBSET_DROP, c, 0, 0, 0))
		}
	}
	if ts.Exec(args[0], args[1:]...) == nil {
		ts.Fatalf("the command succeeded without access to the socket")
	}
}

func TestParseSinceAcceptsDurationsAndTimes(t *testing.T) {
	now := time.Date(2026, 11, 22, 12, 0, 0, 0, time.FixedZone("CET", 3600))
	for s, want := range map[string]string{
		"2h": "2026-11-22T10:00:00+01:00", "3d": "2026-11-19T12:00:00+01:00", "11:30": "2026-11-22T11:30:00+01:00", "13:30": "2026-11-21T13:30:00+01:00",
		"2026-11-20": "2026-11-20T00:00:00+01:00", "2026-11-20 08:15": "2026-11-20T08:15:00+01:00", "2026-11-20T08:15:00Z": "2026-11-20T08:15:00Z",
		"yesterday": "", "": "", "-2h": "", "25:00": "",
	} {
		got, err := parseSince(s, now)
		if (err == nil) != (want != "") || err == nil && got.Format(time.RFC3339) != want {
			t.Errorf("%q: %v, %v; want %q", s, got, err, want)
		}
	}
}

// TestPrintAllowsListsManualEntriesFirst also checks that the providers that ship with mxshield are summarized in one
// line unless --all is given.
func TestPrintAllowsListsManualEntriesFirst(t *testing.T) {
	s := control.Status{
		Node:    "mx1",
		Now:     fixedNow,
		Senders: []control.Sender{{Rule: "spf:big.example", Preset: true}, {Rule: "spf:large.example", Preset: true}, {Rule: "spf:config.example"}, {Rule: "host:hand.example", By: "alice"}},
	}
	never := []block.Never{{Prefix: netip.MustParsePrefix("127.0.0.0/8"), Rule: "loopback"}, {Prefix: netip.MustParsePrefix("192.0.2.0/24"), Config: true}}
	for all, want := range map[bool]string{
		false: "host:hand.example spf:config.example 192.0.2.0/24 2",
		true:  "host:hand.example spf:config.example 192.0.2.0/24 spf:big.example spf:large.example 127.0.0.0/8",
	} {
		var out bytes.Buffer
		config := never
		if !all {
			config = never[1:]
		}
		printAllows(newTerminal(&out, &out), &s, nil, config, all)
		var first []string
		for l := range strings.Lines(out.String()) {
			first = append(first, strings.Fields(l)[0])
		}
		if got := strings.Join(first[1:], " "); got != want {
			t.Errorf("all %v: %s, want %s\n%s", all, got, want, &out)
		}
	}
}
