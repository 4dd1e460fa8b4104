//go:build linux

package e2e

import (
	"bytes"
	"debug/elf"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// acceptedMessageLines is the format of Postfix's log lines for an accepted message. Its arguments are the timestamp,
// the queue ID and the client's address.
const acceptedMessageLines = "%[1]s mx1 postfix/smtpd[7]: %[2]s: client=mail.example.net[%[3]s]\n" +
	"%[1]s mx1 postfix/qmgr[8]: %[2]s: from=<a@example.net>, size=900, nrcpt=1 (queue active)\n" +
	"%[1]s mx1 postfix/smtpd[7]: disconnect from mail.example.net[%[3]s] " +
	"ehlo=1 mail=1 rcpt=1 data=1 quit=1 commands=5\n"

// TestClockStepLosesNothing steps the clock of a running agent by 90 days, corrects it, and restarts the agent.
func TestClockStepLosesNothing(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	t.Parallel()
	const quarter = 90 * 24 * time.Hour
	for direction, step := range map[string]time.Duration{"forward": quarter, "back": -quarter} {
		t.Run(direction, func(t *testing.T) { testClockStep(t, step, "clock jumped "+direction) })
	}
}

// testClockStep steps the agent's clock by step, and expects a warning that contains the given text.
func testClockStep(t *testing.T, step time.Duration, warning string) {
	var (
		attacker = netip.MustParseAddr("198.18.1.1")
		manual   = netip.MustParseAddr("198.18.2.1")
		inFeed   = netip.MustParseAddr("198.18.3.1")
		allowed  = netip.MustParseAddr("198.18.3.2") // in the feed's network too
		sender   = netip.MustParseAddr("198.18.4.1")
	)

	r := newRigWithoutMTA(t, "")
	log, err := os.OpenFile(r.dir+"/mail.log", os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	mustSucceed(t, err)
	defer log.Close()
	r.writeConfig("logs: [{file: " + log.Name() + "}]\n")
	r.start()

	// acceptMessage logs a message from sender that Postfix accepted at the given time.
	messages := uint32(0)
	acceptMessage := func(at time.Time) {
		t.Helper()
		messages++
		queueID := fmt.Sprintf("4ABC%d", 1000+messages)
		_, err := fmt.Fprintf(log, acceptedMessageLines, at.Format(time.RFC3339Nano), queueID, sender)
		mustSucceed(t, err)
	}

	awaitCredit := func(when string) {
		t.Helper()
		r.eventually(fmt.Sprintf("the sender has credit for %d messages %s", messages, when), func() bool {
			known := r.why(sender).Known
			return known != nil && known.Accepted == messages
		})
	}

	// awaitState waits until the credit, the blocks and the allowlist entry are all in effect.
	awaitState := func(when string) {
		t.Helper()
		awaitCredit(when)
		for a, want := range map[netip.Addr]bool{attacker: true, manual: true, inFeed: true, allowed: false} {
			r.eventually(fmt.Sprintf("the block of %s is %t %s", a, want, when), func() bool {
				return r.why(a).Decision.Drop == want && r.connectTimesOut(a, mxAddr) == want
			})
		}
	}

	// Create state of every kind that expires.
	for range 3 {
		acceptMessage(time.Now())
	}
	writeRejects(t, log.Name(), attacker, guessesForBlock)
	mustSucceed(t, os.WriteFile(r.dir+"/feed.txt", []byte("198.18.3.0/24\n"), 0o644))
	r.mustCtl("feed", "set", "test", "--file", r.dir+"/feed.txt", "--for", "7d")
	r.mustCtl("block", manual.String(), "--for", "2d")
	r.mustCtl("allow", "add", allowed.String(), "--for", "2d")
	r.awaitBlock(attacker)
	awaitCredit("before the step")

	// The agent keeps working with the wrong clock.
	r.setClockOffset(step)
	r.awaitWarning(warning) // the job that deletes expired entries raises it
	acceptMessage(time.Now().Add(step))
	awaitCredit("with the wrong clock")

	// All of the state is there after the correction, and was stored.
	r.setClockOffset(0)
	r.eventually("the warning is cleared", func() bool { return !strings.Contains(r.warnings(), warning) })
	awaitState("after the correction")
	r.stop()
	r.start()
	awaitState("after a restart")
}

// epochSeconds is the time from 1885 to 1970, which time.Now adds to the system clock.
const epochSeconds = 2682288000

// setClockOffset makes time.Now in the running agent differ from the system clock by offset.
//
// Time namespaces do not cover the wall clock, and libfaketime does not affect Go programs. This function therefore
// overwrites a constant of time.Now in the agent's memory, as a debugger would. The monotonic clock is unchanged, as in
// a real step. So are file times and the clock from which package bpf derives the kernel's expiry times.
func (r *rig) setClockOffset(offset time.Duration) {
	r.t.Helper()
	address := findEpochConstant(r.t, filepath.Join(r.binDir, "mxshield-agent"))
	memory, err := os.OpenFile(fmt.Sprintf("/proc/%d/mem", r.agent.Process.Pid), os.O_WRONLY, 0)
	if errors.Is(err, os.ErrPermission) {
		testenv.Require(r.t, testenv.Feature("access to the agent's memory", err))
	}
	mustSucceed(r.t, err)
	defer memory.Close()

	epoch := uint32(epochSeconds + offset/time.Second)
	constant := binary.LittleEndian.AppendUint32(nil, epoch)
	r.freeze()
	_, err = memory.WriteAt(constant, address)
	r.resume()
	if errors.Is(err, syscall.EIO) { // the kernel forbids writes to read-only pages
		testenv.Require(r.t, testenv.Feature("access to the agent's memory", err))
	}
	mustSucceed(r.t, err)
}

// findEpochConstant returns the virtual address of epochSeconds in the program's time.Now.
func findEpochConstant(t *testing.T, program string) int64 {
	t.Helper()
	f, err := elf.Open(program)
	mustSucceed(t, err)
	defer f.Close()
	if f.Machine != elf.EM_X86_64 || f.Type != elf.ET_EXEC {
		t.Skip("needs an x86-64 program with fixed addresses (an amd64 machine, without -buildmode=pie)")
	}

	// Read the machine code of time.Now.
	symbols, err := f.Symbols()
	mustSucceed(t, err)
	i := slices.IndexFunc(symbols, func(s elf.Symbol) bool { return s.Name == "time.Now" })
	if i < 0 {
		t.Fatalf("%s has no symbol time.Now", program)
	}
	now := symbols[i]

	text := f.Section(".text")
	code := make([]byte, now.Size)
	_, err = text.ReadAt(code, int64(now.Value-text.Addr))
	mustSucceed(t, err)

	// The constant is an operand of one of its instructions.
	constant := binary.LittleEndian.AppendUint32(nil, epochSeconds)
	if n := bytes.Count(code, constant); n != 1 {
		t.Fatalf("time.Now of this Go version contains its epoch %d times, not once", n)
	}
	return int64(now.Value) + int64(bytes.Index(code, constant))
}
