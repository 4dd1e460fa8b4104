//go:build linux

package e2e

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	bolt "go.etcd.io/bbolt"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// noLogConfig is a config for agents that need no mail log.
const noLogConfig = "logs: [{file: /nonexistent/mail.log}]\n"

// expectStartFailure starts the agent and checks that it exits with code and prints all of messages, an error and a
// hint.
func (r *rig) expectStartFailure(what string, code int, messages ...string) {
	r.t.Helper()
	if err := os.RemoveAll(r.agentLogPath); err != nil {
		r.t.Fatal(err)
	}
	r.launch()
	r.expectErrorExit(what, code, messages...)
}

func (r *rig) expectErrorExit(what string, code int, messages ...string) {
	r.t.Helper()
	got := r.wait()
	b, err := os.ReadFile(r.agentLogPath)
	if err != nil {
		r.t.Fatal(err)
	}
	if got != code {
		r.t.Errorf("%s: exit code %d, want %d\n%s", what, got, code, b)
	}
	for _, s := range append(messages, "error: ", "hint: ") {
		if !strings.Contains(string(b), s) {
			r.t.Errorf("%s: the error does not contain %q:\n%s", what, s, b)
		}
	}
}

func TestInvalidConfigFailsWithLineNumber(t *testing.T) {
	r := newRigWithoutMTA(t, "")
	r.writeConfig("interfaces: [\n")
	r.expectStartFailure("invalid YAML", 2, "conf.yaml, line 4")
	r.writeConfig("wieghts: {}\n")
	r.expectStartFailure("unknown key", 2, "conf.yaml, line 4", "wieghts")
	r.writeConfig("dns: {own: [192.0.2.25]}\nattach: quickly\n")
	r.expectStartFailure("two errors", 2, "conf.yaml, line 4: dns.own: no DNSBL to query", "conf.yaml, line 5: attach")
	r.writeConfig("interfaces: [nope0]\n")
	r.expectStartFailure("no such interface", 1, "nope0", "eth0")
	r.agent = r.host.Command(filepath.Join(binDir, "mxshield-agent"), "--config", "/nonexistent.yaml", "check")
	out, err := r.agent.CombinedOutput()
	r.agent = nil
	if err == nil || !strings.Contains(string(out), "/nonexistent.yaml") {
		t.Errorf("nonexistent config file: %v %s", err, out)
	}
}

func TestMissingCapabilitiesAreReported(t *testing.T) {
	r := newRigWithoutMTA(t, noLogConfig)
	if err := os.Chmod(r.dir, 0o777); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(binDir, 0o755); err != nil {
		t.Fatal(err)
	}
	f, err := os.Create(r.agentLogPath)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	r.agent = r.host.Command("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups",
		filepath.Join(binDir, "mxshield-agent"), "--config", filepath.Join(r.dir, "conf.yaml"))
	r.agent.Stderr = f
	if err := r.agent.Start(); err != nil {
		t.Fatal(err)
	}
	r.expectErrorExit("no capabilities", 4, "CAP_BPF", "CAP_NET_ADMIN", "CAP_PERFMON")
}

func TestSecondAgentFailsToStart(t *testing.T) {
	r := newRigWithoutMTA(t, noLogConfig)
	r.start()
	first := r.agent
	r.launch()
	if got := r.wait(); got != 3 {
		t.Errorf("exit code %d of the second agent, want 3", got)
	}
	r.agent = first
	if s := r.status(); len(s.Interfaces) != 1 {
		t.Errorf("the first agent: %+v", s)
	}
}

// TestLogCreatedAfterStartIsRead checks that the agent waits for a log that is missing at startup, reports this in its
// status, and reads the log from the beginning once it appears.
func TestLogCreatedAfterStartIsRead(t *testing.T) {
	r := newRigWithoutMTA(t, "")
	path := filepath.Join(r.dir, "mail.log")
	r.writeConfig("logs: [{file: " + path + "}]\n")
	r.start()
	if s := r.status(); len(s.Inputs) != 1 || s.Inputs[0].State != "waiting" || !strings.Contains(s.Inputs[0].Detail, path) {
		t.Errorf("%+v", s.Inputs)
	}
	source := netip.MustParseAddr("198.18.1.1")
	writeRejects(t, path, source, 20)
	r.awaitBlock(source)
	// Lines with old timestamps must not cause a new block.
	old := netip.MustParseAddr("198.18.1.2")
	f, err := os.OpenFile(path, os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	for range 20 {
		fmt.Fprintln(f, rejectLine(time.Now().Add(-3*time.Hour), old))
	}
	f.Close()
	last := netip.MustParseAddr("198.18.1.3")
	writeRejects(t, path, last, 20)
	r.awaitBlock(last)
	if w := r.why(old); w.Decision.Drop {
		t.Errorf("%s", w.Words)
	}
	if out, _ := r.ctl("list"); !strings.Contains(out, source.String()) {
		t.Error(out)
	}
}

// recipientCounter makes the recipients in rejectLine unique, because repeating a recipient is not a dictionary attack.
var recipientCounter atomic.Uint64

func rejectLine(at time.Time, a netip.Addr) string {
	n := recipientCounter.Add(1)
	return fmt.Sprintf("%s mx1 postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[%s]: 550 5.1.1 <x%d@example.org>: Recipient address rejected: User unknown in virtual mailbox table; from=<s@example.net> to=<x%d@example.org> proto=ESMTP helo=<h>",
		at.Format("2006-01-02T15:04:05.000000-07:00"), a, n, n)
}

func writeRejects(t *testing.T, path string, a netip.Addr, n int) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for range n {
		if _, err := fmt.Fprintln(f, rejectLine(time.Now(), a)); err != nil {
			t.Fatal(err)
		}
	}
}

func TestRecreatedLogWithSameInodeIsReadFromStart(t *testing.T) {
	r := newRigWithoutMTA(t, "")
	path := filepath.Join(r.dir, "mail.log")
	r.writeConfig("logs: [{file: " + path + "}]\n")
	first := netip.MustParseAddr("198.18.1.1")
	second := netip.MustParseAddr("198.18.1.2")
	writeRejects(t, path, first, 20)
	r.start()
	r.awaitBlock(first)
	r.eventually("the position is stored", func() bool { return r.stop() == 0 })

	// A recreated file gets the old inode number only by chance. An emptied file looks the same to the agent.
	if err := os.Truncate(path, 0); err != nil {
		t.Fatal(err)
	}
	writeRejects(t, path, second, 30)
	r.start()
	r.awaitBlock(second)
	if w := r.why(second); eventCount(w, "unknown_recipient") != 30 {
		t.Errorf("the new log gave %d unknown recipients, want 30", eventCount(w, "unknown_recipient"))
	}
}

// TestCorruptStateFileIsQuarantined checks that the agent renames a corrupt state file, starts with empty state, and
// warns about it.
func TestCorruptStateFileIsQuarantined(t *testing.T) {
	r := newRigWithoutMTA(t, noLogConfig)
	junk := strings.Repeat("no state file\n", 5000)
	if err := os.WriteFile(filepath.Join(r.dir, "state.db"), []byte(junk), 0o600); err != nil {
		t.Fatal(err)
	}
	r.start()
	quarantined, err := filepath.Glob(filepath.Join(r.dir, "state.db.corrupt-*"))
	if err != nil || len(quarantined) != 1 {
		t.Fatalf("quarantined files: %v, %v", quarantined, err)
	}
	if b, err := os.ReadFile(quarantined[0]); err != nil || string(b) != junk {
		t.Errorf("the damaged file was not kept: %v", err)
	}
	if s := r.status(); len(s.Warnings) == 0 || !strings.Contains(strings.Join(s.Warnings, "\n"), quarantined[0]) {
		t.Errorf("status does not name the quarantined file: %q", s.Warnings)
	}
	r.mustCtl("block", "198.18.1.1")
}

// TestStateFileCannotBlockExemptAddresses writes blocks of the host's own addresses and of allowlisted ones directly
// into the state file, and checks that they are not enforced.
func TestStateFileCannotBlockExemptAddresses(t *testing.T) {
	r := newRigWithoutMTA(t, noLogConfig+"allow: [198.18.8.0/24]\n")
	r.start()
	r.mustCtl("block", "198.18.1.1")
	if code := r.stop(); code != 0 {
		t.Fatalf("exit code %d", code)
	}
	db, err := bolt.Open(filepath.Join(r.dir, "state.db"), 0o600, nil)
	if err != nil {
		t.Fatal(err)
	}
	err = db.Update(func(tx *bolt.Tx) error {
		b := tx.Bucket([]byte("entries"))
		for i, p := range []string{lab.MX4.String() + "/32", lab.Router4.String() + "/32", "198.18.8.8/32", "127.0.0.1/32"} {
			e := block.Entry{
				Origin: "evil",
				Prefix: netip.MustParsePrefix(p),
				Kind:   block.Block,
				Cause:  block.Manual,
				Scope:  block.ScopeAll,
				Since:  time.Now(),
				Stamp:  block.StampAt(time.Now()),
				Seq:    uint64(i),
			}
			v, err := e.MarshalBinary()
			if err != nil {
				return err
			}
			if err := b.Put(binary.BigEndian.AppendUint64(nil, uint64(1000+i)), v); err != nil {
				return err
			}
		}
		// Add a block of half of the IPv4 address space, in a record that cannot be decoded.
		return b.Put(binary.BigEndian.AppendUint64(nil, 2000), []byte("\x01\x01\x0a\x03\x01\x04junk"))
	})
	if err := errors.Join(err, db.Close()); err != nil {
		t.Fatal(err)
	}
	r.start()
	if l := ctlJSON[control.List](r, "list"); l.Total != 1 || l.Entries[0].Prefix.String() != "198.18.1.1/32" {
		t.Errorf("list %+v", l)
	}
	for _, a := range []string{lab.MX4.String(), lab.Router4.String(), "198.18.8.8", "127.0.0.1"} {
		if w := r.why(netip.MustParseAddr(a)); w.Decision.Drop || w.Decision.Never == nil {
			t.Errorf("%s", w.Words)
		}
	}
	if s := r.status(); !strings.Contains(strings.Join(s.Warnings, "\n"), "skipped 1 invalid record in the state file") {
		t.Errorf("warnings %q", s.Warnings)
	}
}

// TestForeignPinnedMapFailsStartWithHint replaces one of the agent's pinned maps with an unrelated map. The agent's
// error must name the pin and the command that fixes the problem.
func TestForeignPinnedMapFailsStartWithHint(t *testing.T) {
	r := newRigWithoutMTA(t, noLogConfig)
	r.start()
	r.mustCtl("block", "198.18.1.1")
	r.kill()
	pins, err := filepath.Glob(filepath.Join(r.pinDir, "gen-*", "exact-v4"))
	if err != nil || len(pins) != 1 {
		t.Fatalf("pins %v, %v", pins, err)
	}
	pin := pins[0]
	if err := os.Remove(pin); err != nil {
		t.Fatal(err)
	}
	m, err := ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.Array, KeySize: 4, ValueSize: 8, MaxEntries: 1})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	if err := m.Pin(pin); err != nil {
		t.Fatal(err)
	}
	r.expectStartFailure("foreign pin", 1, pin, "mxshieldctl off --purge")
	where := []string{"--pins", r.pinDir, "--state-dir", r.dir}
	r.mustCtl(append([]string{"off", "--purge"}, where...)...)
	r.mustCtl(append([]string{"on"}, where...)...)
	r.start()
	if w := r.why(netip.MustParseAddr("198.18.1.1")); !w.Decision.Drop {
		t.Errorf("after the repair: %s", w.Words)
	}
}

// TestPacketCountersAreExactAcrossRestarts sends a known number of packets from a blocked and an unblocked source while
// the agent is killed and restarted. The per-reason counters must be exact, and the entry's drop count within 1%.
func TestPacketCountersAreExactAcrossRestarts(t *testing.T) {
	r := newRigWithoutMTA(t, noLogConfig)
	r.start()
	bad := netip.MustParseAddr("198.18.1.1")
	good := netip.MustParseAddr("198.18.1.2")
	r.mustCtl("block", bad.String())
	before := r.status().Packets
	const n = 20_000
	done := make(chan error, 1)
	go func() { done <- sendSYNs(r.topology.Net, n, bad, good) }()
	for range 3 {
		r.kill()
		r.start()
	}
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	var after map[string]uint64
	r.eventually("all packets are counted", func() bool {
		after = r.status().Packets
		return after["drop_exact"]-before["drop_exact"] >= n && after["pass_not_blocked"]-before["pass_not_blocked"] >= n
	})
	for _, reason := range []string{"drop_exact", "pass_not_blocked"} {
		if got := after[reason] - before[reason]; got != n {
			t.Errorf("%s grew by %d, want %d", reason, got, n)
		}
	}
	if w := r.why(bad); w.Drops < n*99/100 || w.Drops > n {
		t.Errorf("the entry has %d drops, want %d within 1%%", w.Drops, n)
	}
}

// sendSYNs sends n SYNs from each source to port 25 of the mail host. It uses a raw socket so that TCP retransmissions
// cannot change the count.
func sendSYNs(h *lab.Host, n int, from ...netip.Addr) error {
	return h.Do(func() error {
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_RAW, unix.IPPROTO_RAW)
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		to := &unix.SockaddrInet4{Addr: lab.MX4.As4()}
		p := make([]byte, 40)
		p[0], p[8], p[9] = 0x45, 64, unix.IPPROTO_TCP
		binary.BigEndian.PutUint16(p[2:], 40)
		copy(p[16:], lab.MX4.AsSlice())
		binary.BigEndian.PutUint16(p[22:], 25)
		p[32], p[33] = 5<<4, 0x02
		for i := range n {
			for _, a := range from {
				copy(p[12:], a.AsSlice())
				binary.BigEndian.PutUint16(p[20:], uint16(1024+i%60000))
				for {
					err := unix.Sendto(fd, p, 0, to)
					if err == nil {
						break
					}
					if !errors.Is(err, syscall.ENOBUFS) && !errors.Is(err, syscall.EINTR) {
						return err
					}
				}
			}
		}
		return nil
	})
}

// TestDryRunRecordsBlocksWithoutDropping checks that a dry run makes blocks but drops nothing, and that a restart
// without dry_run enforces those blocks.
func TestDryRunRecordsBlocksWithoutDropping(t *testing.T) {
	r := newRigWithoutMTA(t, "")
	path := filepath.Join(r.dir, "mail.log")
	conf := "logs: [{file: " + path + "}]\n"
	r.writeConfig(conf + "dry_run: true\n")
	r.start()
	l, err := r.host.Listen(t.Context(), lab.MX4.String()+":25")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	a := netip.MustParseAddr("198.18.1.1")
	writeRejects(t, path, a, 20)
	w := r.awaitBlock(a)
	if r.connectTimesOut(a, mxAddr) || !strings.Contains(strings.Join(w.Warnings, " "), "dry run") {
		t.Errorf("the dry run drops packets or does not warn that it is a dry run: %q", w.Warnings)
	}
	if s := r.status(); !s.DryRun || s.Blocks.Blocks != 1 || len(s.Interfaces) != 0 {
		t.Errorf("%+v", s)
	}
	if code := r.stop(); code != 0 {
		t.Errorf("exit code %d", code)
	}
	r.writeConfig(conf)
	r.start()
	if !r.connectTimesOut(a, mxAddr) {
		t.Error("the block from the dry run is not enforced in live mode")
	}
	r.stop()
	r.writeConfig(conf + "dry_run: true\n")
	r.start()
	if r.connectTimesOut(a, mxAddr) {
		t.Error("a dry run after a live one still drops")
	}
}

// TestDryRunDoesNotDetachRunningAgent checks that trying out a config in a dry run leaves the running agent's eBPF
// program attached.
func TestDryRunDoesNotDetachRunningAgent(t *testing.T) {
	r := newRigWithoutMTA(t, noLogConfig)
	r.start()
	r.mustCtl("block", "198.18.1.1")
	live := r.agent
	trial := filepath.Join(r.dir, "trial")
	if err := os.Mkdir(trial, 0o755); err != nil {
		t.Fatal(err)
	}
	conf := fmt.Sprintf("state: %s/state.db\nsocket: %s/sock\npins: %s\ndry_run: true\n%s", trial, trial, r.pinDir, noLogConfig)
	if err := os.WriteFile(filepath.Join(trial, "conf.yaml"), []byte(conf), 0o644); err != nil {
		t.Fatal(err)
	}
	f, err := os.Create(filepath.Join(trial, "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	r.agent = r.host.Command(filepath.Join(binDir, "mxshield-agent"), "--config", filepath.Join(trial, "conf.yaml"))
	r.agent.Stderr = f
	if err := r.agent.Start(); err != nil {
		t.Fatal(err)
	}
	if code := r.wait(); code != 3 {
		t.Errorf("exit code %d, want 3", code)
	}
	r.agent = live
	if !r.connectTimesOut(netip.MustParseAddr("198.18.1.1"), mxAddr) {
		t.Error("the running agent's block is no longer enforced")
	}
}

// TestAgentWorksWithSystemdUnitCapabilities checks that the capabilities in the systemd unit are enough for the agent
// to start, to adopt its pinned links after a restart, and to carry out the off and on commands.
func TestAgentWorksWithSystemdUnitCapabilities(t *testing.T) {
	r := newRigWithoutMTA(t, noLogConfig)
	r.start()
	r.mustCtl("block", "198.18.1.1")
	a := netip.MustParseAddr("198.18.1.1")
	for round := range 2 {
		if !r.connectTimesOut(a, mxAddr) {
			t.Errorf("round %d: the block is not enforced", round)
		}
		r.kill()
		r.start()
	}
	where := []string{"--pins", r.pinDir, "--state-dir", r.dir}
	r.mustCtl(append([]string{"off"}, where...)...)
	if r.connectTimesOut(a, mxAddr) {
		t.Error("the source is still dropped after off")
	}
	r.mustCtl(append([]string{"on"}, where...)...)
	if !r.connectTimesOut(a, mxAddr) {
		t.Error("the source is not dropped after on")
	}
}

// TestAgentHonorsOffThatBypassedItsSocket checks that the agent does not reattach the filter after an off command that
// could not reach its control socket.
func TestAgentHonorsOffThatBypassedItsSocket(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	r := newRigWithoutMTA(t, noLogConfig)
	r.start()
	r.mustCtl("block", "198.18.1.1")
	a := netip.MustParseAddr("198.18.1.1")
	where := []string{"--pins", r.pinDir, "--state-dir", r.dir}
	r.mustCtl(append([]string{"--socket", "/nonexistent/sock", "off"}, where...)...)
	r.eventually("the agent reports that the filter is off", func() bool { return r.status().Off != nil })
	if r.connectTimesOut(a, mxAddr) || len(r.status().Interfaces) != 0 {
		t.Error("the agent attached again")
	}
	r.mustCtl(append([]string{"--socket", "/nonexistent/sock", "on"}, where...)...)
	r.eventually("the agent reports that the filter is on", func() bool { return r.status().Off == nil })
	if !r.connectTimesOut(a, mxAddr) {
		t.Error("the source is not dropped after on")
	}
}

// TestSourceIsReevaluatedAfterManualEntryEnds covers verdicts that have no effect because of a short manual block or an
// allowlist entry. Once that entry is gone, the next event of the source must block it.
func TestSourceIsReevaluatedAfterManualEntryEnds(t *testing.T) {
	r := newRigWithoutMTA(t, "")
	path := filepath.Join(r.dir, "mail.log")
	conf := "logs: [{file: " + path + "}]\n"
	r.writeConfig(conf + "allow: [198.18.8.0/24]\n")
	r.start()
	short := netip.MustParseAddr("198.18.1.1")
	allowed := netip.MustParseAddr("198.18.8.8")
	r.mustCtl("block", short.String())
	writeRejects(t, path, short, 20)
	r.eventually("the events are counted", func() bool { return eventCount(r.why(short), "unknown_recipient") == 20 })
	r.mustCtl("block", short.String(), "--for", "1s") // a newer manual block replaces the older one
	r.eventually("the short block is over", func() bool { return !r.why(short).Decision.Drop })
	writeRejects(t, path, short, 1)
	r.awaitBlock(short)
	writeRejects(t, path, allowed, 30)
	r.eventually("the events of the allowlisted source are counted", func() bool {
		return eventCount(r.why(allowed), "unknown_recipient") == 30
	})
	if code := r.stop(); code != 0 {
		t.Errorf("exit code %d", code)
	}
	r.writeConfig(conf)
	r.start()
	writeRejects(t, path, allowed, 1)
	r.awaitBlock(allowed)
}
