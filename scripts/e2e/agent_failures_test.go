//go:build linux

package e2e

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	bolt "go.etcd.io/bbolt"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// noLogConfig is a config for agents that need no mail log.
const noLogConfig = "logs: [{file: /nonexistent/mail.log}]\n"

// rejectsForBlock is a number of logged unknown recipients that is sure to cause a block. Each adds 10 points, and the
// threshold is 100.
const rejectsForBlock = 20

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

// expectErrorExit is like expectStartFailure for an agent that has already been launched.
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
	expectContains(r.t, what, string(b), append(messages, "error: ", "hint: ")...)
}

// TestInvalidConfigFailsWithLineNumber starts the agent with several invalid configs. Each begins on line 4 of the
// file, because the rig writes three lines before it.
func TestInvalidConfigFailsWithLineNumber(t *testing.T) {
	r := newRigWithoutMTA(t, "")

	r.writeConfig("interfaces: [\n")
	r.expectStartFailure("invalid YAML", agentExitUsage, "conf.yaml, line 4")

	r.writeConfig("wieghts: {}\n")
	r.expectStartFailure("unknown key", agentExitUsage, "conf.yaml, line 4", "wieghts")

	r.writeConfig("dns: {lists: [], own: [192.0.2.25]}\nattach: quickly\n")
	r.expectStartFailure("two errors", agentExitUsage,
		"conf.yaml, line 4: dns.own: no DNSBL to query", "conf.yaml, line 5: attach")

	r.writeConfig("interfaces: [nope0]\n")
	r.expectStartFailure("no such interface", agentExitFailed, "nope0", "eth0")

	check := r.host.Command(filepath.Join(binDir, "mxshield-agent"), "--config", "/nonexistent.yaml", "check")
	out, err := check.CombinedOutput()
	if err == nil {
		t.Error("check of a nonexistent config file succeeded, want an error")
	}
	expectContains(t, "check of a nonexistent config file", string(out), "/nonexistent.yaml")
}

// TestMissingCapabilitiesAreReported starts the agent as the user nobody. Its error must name the missing capabilities.
func TestMissingCapabilitiesAreReported(t *testing.T) {
	r := newRigWithoutMTA(t, noLogConfig)

	// Give the user access to the files, so that only the capabilities are missing.
	mustSucceed(t, os.Chmod(r.dir, 0o777))
	mustSucceed(t, os.Chmod(binDir, 0o755))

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

	r.expectErrorExit("no capabilities", agentExitPermission, "CAP_BPF", "CAP_NET_ADMIN", "CAP_PERFMON")
}

func TestSecondAgentFailsToStart(t *testing.T) {
	r := newRigWithoutMTA(t, noLogConfig)
	r.start()

	first := r.agent
	r.launch()
	if got := r.wait(); got != agentExitRunning {
		t.Errorf("the second agent exited with code %d, want %d", got, agentExitRunning)
	}

	r.agent = first
	if s := r.status(); len(s.Interfaces) != 1 {
		t.Errorf("the first agent protects %d interfaces, want 1: %+v", len(s.Interfaces), s)
	}
}

// TestLogCreatedAfterStartIsRead checks that the agent waits for a log that is missing at startup, reports this in its
// status, and reads the log from the beginning once it appears.
func TestLogCreatedAfterStartIsRead(t *testing.T) {
	r := newRigWithoutMTA(t, "")
	path := filepath.Join(r.dir, "mail.log")
	r.writeConfig("logs: [{file: " + path + "}]\n")
	r.start()

	r.eventually("the input has started", func() bool {
		inputs := r.status().Inputs
		return len(inputs) > 0 && !strings.HasPrefix(inputs[0].Detail, "starting")
	})
	inputs := r.status().Inputs
	if len(inputs) != 1 || inputs[0].State != "waiting" || !strings.Contains(inputs[0].Detail, path) {
		t.Errorf("inputs are %+v, want one that is waiting for %s", inputs, path)
	}

	// The log appears.
	source := netip.MustParseAddr("198.18.1.1")
	writeRejects(t, path, source, rejectsForBlock)
	r.awaitBlock(source)

	// Lines with old timestamps must not cause a new block.
	old := netip.MustParseAddr("198.18.1.2")
	f, err := os.OpenFile(path, os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	for range rejectsForBlock {
		fmt.Fprintln(f, rejectLine(time.Now().Add(-3*time.Hour), old))
	}
	f.Close()

	// A later block shows that the agent has read the old lines.
	last := netip.MustParseAddr("198.18.1.3")
	writeRejects(t, path, last, rejectsForBlock)
	r.awaitBlock(last)
	if w := r.why(old); w.Decision.Drop {
		t.Errorf("lines from three hours ago caused a block, want none: %s", w.Words)
	}
	out, _ := r.ctl("list")
	expectContains(t, "list", out, source.String())
}

// TestRecreatedLogWithSameInodeIsReadFromStart replaces the log while the agent is stopped. The new log has the same
// inode number and is longer than the stored position, but the agent must not skip any of its lines.
func TestRecreatedLogWithSameInodeIsReadFromStart(t *testing.T) {
	r := newRigWithoutMTA(t, "")
	path := filepath.Join(r.dir, "mail.log")
	r.writeConfig("logs: [{file: " + path + "}]\n")

	first := netip.MustParseAddr("198.18.1.1")
	second := netip.MustParseAddr("198.18.1.2")
	writeRejects(t, path, first, rejectsForBlock)
	r.start()
	r.awaitBlock(first)
	r.eventually("the position is stored", func() bool { return r.stop() == 0 })

	// A recreated file gets the old inode number only by chance. An emptied file looks the same to the agent.
	if err := os.Truncate(path, 0); err != nil {
		t.Fatal(err)
	}
	const newLines = rejectsForBlock + 10
	writeRejects(t, path, second, newLines)
	r.start()
	r.awaitBlock(second)
	r.eventually("all new lines are counted", func() bool {
		return eventCount(r.why(second), "unknown_recipient") >= newLines
	})
	if got := eventCount(r.why(second), "unknown_recipient"); got != newLines {
		t.Errorf("the new log gave %d unknown recipients, want %d", got, newLines)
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
	mustSucceed(t, err)
	if len(quarantined) != 1 {
		t.Fatalf("quarantined files are %q, want one", quarantined)
	}
	if readFile(t, quarantined[0]) != junk {
		t.Errorf("%s differs from the corrupt file, want it unchanged", quarantined[0])
	}
	expectContains(t, "warnings", r.warnings(), quarantined[0])

	// The new state file is usable.
	r.mustCtl("block", "198.18.1.1")
}

// TestStateFileCannotBlockExemptAddresses writes blocks of the host's own addresses and of allowlisted ones directly
// into the state file, and checks that they are not enforced.
func TestStateFileCannotBlockExemptAddresses(t *testing.T) {
	r := newRigWithoutMTA(t, noLogConfig+"allow: [198.18.8.0/24]\n")
	r.start()
	r.mustCtl("block", "198.18.1.1")
	r.mustStop()

	exempt := []netip.Addr{lab.MX4, lab.Router4, netip.MustParseAddr("198.18.8.8"), netip.MustParseAddr("127.0.0.1")}
	forgeStoredBlocks(t, filepath.Join(r.dir, "state.db"), exempt)
	r.start()

	// Only the operator's block is in effect.
	list := ctlJSON[control.List](r, "list")
	if list.Total != 1 || list.Entries[0].Prefix.String() != "198.18.1.1/32" {
		t.Errorf("list = %+v, want only 198.18.1.1/32", list)
	}
	for _, a := range exempt {
		w := r.why(a)
		if w.Decision.Drop {
			t.Errorf("%s is blocked, want no block: %s", a, w.Words)
		}
		if w.Decision.Never == nil {
			t.Errorf("%s is not exempt from blocking, want it to be: %s", a, w.Words)
		}
	}
	expectContains(t, "warnings", r.warnings(), "skipped 1 invalid record in the state file")
}

// forgeStoredBlocks adds a block of each IPv4 address, and one invalid record, to the state file of a stopped agent.
func forgeStoredBlocks(t *testing.T, path string, addrs []netip.Addr) {
	t.Helper()
	db, err := bolt.Open(path, 0o600, nil)
	if err != nil {
		t.Fatal(err)
	}

	// The keys are record numbers, far above those that the agent has used.
	const firstForgedKey, invalidKey = 1000, 2000
	encodeKey := func(n int) []byte { return binary.BigEndian.AppendUint64(nil, uint64(n)) }

	err = db.Update(func(tx *bolt.Tx) error {
		bucket := tx.Bucket([]byte("entries"))
		for i, a := range addrs {
			entry := block.Entry{
				Origin: "evil",
				Prefix: netip.PrefixFrom(a, 32),
				Kind:   block.Block,
				Cause:  block.Manual,
				Scope:  block.ScopeAll,
				Since:  time.Now(),
				Stamp:  block.StampAt(time.Now()),
				Seq:    uint64(i),
			}
			value, err := entry.MarshalBinary()
			if err != nil {
				return err
			}
			if err := bucket.Put(encodeKey(firstForgedKey+i), value); err != nil {
				return err
			}
		}

		// Add a block of half of the IPv4 address space, in a record that cannot be decoded.
		return bucket.Put(encodeKey(invalidKey), []byte("\x01\x01\x0a\x03\x01\x04junk"))
	})
	mustSucceed(t, errors.Join(err, db.Close()))
}

// TestForeignPinnedMapFailsStartWithHint replaces one of the agent's pinned maps with an unrelated map. The agent's
// error must name the pin and the command that fixes the problem.
func TestForeignPinnedMapFailsStartWithHint(t *testing.T) {
	r := newRigWithoutMTA(t, noLogConfig)
	r.start()
	r.mustCtl("block", "198.18.1.1")
	r.kill()

	// Replace the map of blocked IPv4 addresses.
	pins, err := filepath.Glob(filepath.Join(r.pinDir, "gen-*", "exact-v4"))
	mustSucceed(t, err)
	if len(pins) != 1 {
		t.Fatalf("pins of exact-v4 are %q, want one", pins)
	}
	pin := pins[0]
	mustSucceed(t, os.Remove(pin))

	foreign, err := ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.Array, KeySize: 4, ValueSize: 8, MaxEntries: 1})
	mustSucceed(t, err)
	defer foreign.Close()
	mustSucceed(t, foreign.Pin(pin))

	r.expectStartFailure("foreign pin", agentExitFailed, pin, "mxshieldctl off --purge")

	// The command in the hint fixes the problem, and the block survives.
	r.mustCtlWithPaths("off", "--purge")
	r.mustCtlWithPaths("on")
	r.start()
	if w := r.why(netip.MustParseAddr("198.18.1.1")); !w.Decision.Drop {
		t.Errorf("after off --purge and on, why = %q, want a block", w.Words)
	}
}

// TestPacketCountersAreExactAcrossRestarts sends packets while the agent is killed and restarted. The counters by reason
// must be exact. So must the drop count of a client whose rate is too low to be counted in steps; see drop_count.h.
func TestPacketCountersAreExactAcrossRestarts(t *testing.T) {
	r := newRigWithoutMTA(t, noLogConfig)
	r.start()
	client := netip.MustParseAddr("198.18.1.1")
	flooder := netip.MustParseAddr("198.18.1.2")
	unblocked := netip.MustParseAddr("198.18.1.3")
	r.mustCtl("block", client.String())
	r.mustCtl("block", flooder.String())
	before := r.status().Packets

	// In each round, the client sends one packet and the other sources a burst. The client thus stays below 1,000 a second.
	const burst = 20
	var rounds uint64
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	done := make(chan error, 1)
	go func() {
		var err error
		for ; err == nil && ctx.Err() == nil; time.Sleep(time.Millisecond) {
			err = errors.Join(sendSYNs(r.topology.Net, 1, client), sendSYNs(r.topology.Net, burst, flooder, unblocked))
			rounds++
		}
		done <- err
	}()

	for range 3 {
		r.kill()
		r.start()
	}
	stop()
	mustSucceed(t, <-done)

	want := map[string]uint64{"drop_exact": rounds * (1 + burst), "pass_not_blocked": rounds * burst}
	for reason, packets := range want {
		var got uint64
		r.eventually("all packets are counted as "+reason, func() bool {
			got = r.status().Packets[reason] - before[reason]
			return got >= packets
		})
		if got != packets {
			t.Errorf("%s grew by %d, want %d", reason, got, packets)
		}
	}
	if got := r.why(client).Drops; got != rounds {
		t.Errorf("the client's entry has %d drops, want %d", got, rounds)
	}
}

// sendSYNs sends exactly n SYNs from each source to port 25 of the mail host.
func sendSYNs(h *lab.Host, n int, from ...netip.Addr) error {
	return sendRawPackets(h, n*len(from), func(i int) []byte {
		source := from[i%len(from)]
		round := i / len(from)
		port := uint16(1024 + round%60000) // an unprivileged port that differs from round to round
		return newSYN(source, port, 0)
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
	listener, err := r.host.Listen(t.Context(), lab.MX4.String()+":25")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()

	// A dry run makes the block, but attaches nothing.
	attacker := netip.MustParseAddr("198.18.1.1")
	writeRejects(t, path, attacker, rejectsForBlock)
	w := r.awaitBlock(attacker)
	if r.connectTimesOut(attacker, mxAddr) {
		t.Error("the dry run drops packets")
	}
	expectContains(t, "warnings of why", strings.Join(w.Warnings, " "), "dry run")
	status := r.status()
	if !status.DryRun {
		t.Error("the status does not report the dry run")
	}
	if got := status.Blocks.Blocks; got != 1 {
		t.Errorf("the status reports %d blocks, want 1", got)
	}
	if len(status.Interfaces) != 0 {
		t.Errorf("the dry run is attached to %+v, want no interface", status.Interfaces)
	}

	// Live mode enforces the block.
	r.mustStop()
	r.writeConfig(conf)
	r.start()
	r.eventually("the block from the dry run is enforced", func() bool { return r.connectTimesOut(attacker, mxAddr) })

	// Another dry run detaches the filter.
	r.stop()
	r.writeConfig(conf + "dry_run: true\n")
	r.start()
	if r.connectTimesOut(attacker, mxAddr) {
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

	// The second agent has its own state and socket, but the same pins.
	trial := filepath.Join(r.dir, "trial")
	mustSucceed(t, os.Mkdir(trial, 0o755))
	conf := fmt.Sprintf("state: %s/state.db\nsocket: %s/sock\npins: %s\ndry_run: true\n%s",
		trial, trial, r.pinDir, noLogConfig)
	mustSucceed(t, os.WriteFile(filepath.Join(trial, "conf.yaml"), []byte(conf), 0o644))

	// It exits without touching the filter.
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
	if code := r.wait(); code != agentExitRunning {
		t.Errorf("the dry run exited with code %d, want %d", code, agentExitRunning)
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
	source := netip.MustParseAddr("198.18.1.1")

	for restarts := range 2 {
		if !r.connectTimesOut(source, mxAddr) {
			t.Errorf("after %d restarts, the block is not enforced", restarts)
		}
		r.kill()
		r.start()
	}

	r.mustCtlWithPaths("off")
	if r.connectTimesOut(source, mxAddr) {
		t.Error("the source is still dropped after off")
	}

	r.mustCtlWithPaths("on")
	if !r.connectTimesOut(source, mxAddr) {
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
	source := netip.MustParseAddr("198.18.1.1")

	r.mustCtlWithPaths("--socket", "/nonexistent/sock", "off")
	r.eventually("the agent reports that the filter is off", func() bool { return r.status().Off != nil })
	if r.connectTimesOut(source, mxAddr) {
		t.Error("the source is still dropped after off")
	}
	if interfaces := r.status().Interfaces; len(interfaces) != 0 {
		t.Errorf("after off, the agent is attached to %+v, want no interface", interfaces)
	}

	r.mustCtlWithPaths("--socket", "/nonexistent/sock", "on")
	r.eventually("the agent reports that the filter is on", func() bool { return r.status().Off == nil })
	if !r.connectTimesOut(source, mxAddr) {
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

	// A manual block expires.
	r.mustCtl("block", short.String())
	writeRejects(t, path, short, rejectsForBlock)
	r.eventually("the events are counted", func() bool {
		return eventCount(r.why(short), "unknown_recipient") == rejectsForBlock
	})
	r.mustCtl("block", short.String(), "--for", "1s") // a newer manual block replaces the older one
	r.eventually("the short block is over", func() bool { return !r.why(short).Decision.Drop })
	writeRejects(t, path, short, 1)
	r.awaitBlock(short)

	// An allowlist entry is removed from the config.
	writeRejects(t, path, allowed, 30)
	r.eventually("the events of the allowlisted source are counted", func() bool {
		return eventCount(r.why(allowed), "unknown_recipient") == 30
	})

	r.mustStop()
	r.writeConfig(conf)
	r.start()
	writeRejects(t, path, allowed, 1)
	r.awaitBlock(allowed)
}
