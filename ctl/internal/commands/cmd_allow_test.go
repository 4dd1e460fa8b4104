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
)

// AllowName finds all names but one that was mistyped, and one that the DNS does not tell.
func (d *desk) AllowName(_ context.Context, who, name string, dur time.Duration, forever bool, reason string) (control.Sender, error) {
	s := control.Sender{Rule: name, By: "root (uid 0)", Reason: reason, Since: frozen, Ranges: 2}
	if !forever {
		s.Until = frozen.Add(dur)
	}
	switch name {
	case "host:home.example.net":
		s.Used, s.LastUsed = 312, frozen
	case "spf:slow.example.org":
		s.Ranges, s.Error = 0, "no answer in time"
	case "host:typo.example.net":
		return s, &control.Error{Status: http.StatusBadRequest, Text: name + " is not allowed: it has no address", Hint: "check how the name is written"}
	}
	d.names = append(d.names, s)
	return s, nil
}

func (d *desk) DisallowName(_, name string) (control.Sender, error) {
	for i := range d.names {
		if d.names[i].Rule == name {
			d.names = append(d.names[:i], d.names[i+1:]...)
			return control.Sender{Rule: name}, nil
		}
	}
	return control.Sender{}, &control.Error{Status: http.StatusNotFound, Text: name + " is not allowed, so nothing was removed", Hint: "`mxshieldctl allow list` shows what is"}
}

func (d *desk) UnblockAll(who string, q block.Query, hold time.Duration, reason string, count bool) (int, error) {
	list := d.table.Prefixes(q, frozen)
	if !count {
		_, err := d.Unblock(who, list, hold, reason)
		return len(list), err
	}
	return len(list), nil
}

// denied runs a command that may not open the control socket. Root may open everything unless it lacks the capability: the thread
// that starts the command, and nothing else, gives it up.
func denied(ts *testscript.TestScript, _ bool, args []string) {
	runtime.LockOSThread() // for good: the thread ends with its goroutine
	sock := filepath.Join(ts.Getenv("WORK"), "sock")
	ts.Check(os.Chmod(sock, 0))
	defer func() { ts.Check(os.Chmod(sock, 0o660)) }()
	if os.Geteuid() == 0 {
		for _, c := range []uintptr{unix.CAP_DAC_OVERRIDE, unix.CAP_DAC_READ_SEARCH} {
			ts.Check(unix.Prctl(unix.PR_CAPBSET_DROP, c, 0, 0, 0))
		}
	}
	if ts.Exec(args[0], args[1:]...) == nil {
		ts.Fatalf("it may do so")
	}
}

// TestParseSince: people write times as they speak of them.
func TestParseSince(t *testing.T) {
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

// TestAllowsInOrder: what people have allowed comes first, and what ships with mxshield is one line unless it is asked for.
func TestAllowsInOrder(t *testing.T) {
	s := control.Status{Node: "mx1", Now: frozen, Senders: []control.Sender{{Rule: "spf:big.example", Preset: true}, {Rule: "spf:large.example", Preset: true}, {Rule: "spf:config.example"}, {Rule: "host:hand.example", By: "alice"}}}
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
