package replay

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestReplayMemoryHelperProcess is the child process of TestReplayMemoryIsBounded. It replays standard input and prints
// its peak memory use.
func TestReplayMemoryHelperProcess(t *testing.T) {
	conf := os.Getenv("AGENT_TEST_REPLAY")
	if conf == "" {
		return // this is not the child process of another test
	}

	args := []string{"mxshield-agent", "--config", conf, "replay", "--no-dns", "-o", "json", "-"}
	code := runProgram(context.Background(), args, os.Stdout, io.Discard)

	status, err := os.ReadFile("/proc/self/status")
	if err != nil {
		t.Fatal(err)
	}
	_, peak, _ := strings.Cut(string(status), "VmHWM:")
	peak, _, _ = strings.Cut(peak, "kB")
	fmt.Printf("peak %s kB, exit %d\n", strings.TrimSpace(peak), code)
}

// newHostNumber maps consecutive numbers to numbers below 2^27 that are spread evenly, by multiplicative hashing.
func newHostNumber(i int) uint32 { return uint32(i) * 2654435761 >> 5 }

// hostAddress returns the address from 101.0.0.0 to 108.255.255.255 for a number below 2^27.
func hostAddress(host uint32) string {
	return fmt.Sprintf("%d.%d.%d.%d", 101+host>>24, host>>16&255, host>>8&255, host&255)
}

// writeSyntheticLog writes about n bytes of a log in which half of the sessions come from new hosts. The log also has
// returning hosts, dictionary attacks (one session in 256 is from a new attacker), failed logins from many /64s, long
// lines and undelivered messages. Each reported block takes about 400 bytes.
func writeSyntheticLog(w io.Writer, n int64) (sources int, err error) {
	rnd := rand.New(rand.NewPCG(1, 2))
	out := bufio.NewWriterSize(w, 1<<16)
	at := time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	var timestamp string
	line := make([]byte, 0, 4096)
	written := int64(0)

	put := func(format string, args ...any) {
		line = append(line[:0], timestamp...)
		line = append(line, " mx1 postfix/"...)
		line = fmt.Appendf(line, format, args...)
		line = append(line, '\n')
		count, _ := out.Write(line) // Flush reports any write error
		written += int64(count)
	}
	junk := strings.Repeat("x", 100_000)

	for i := 0; written < n; i++ {
		if i%64 == 0 { // 64 sessions a second
			at = at.Add(time.Second)
			timestamp = at.Format("2006-01-02T15:04:05.000000-07:00")
		}

		host := newHostNumber(i / 2)
		isReturning := i%2 == 1 && i%256 != 7
		if isReturning {
			host = uint32(rnd.IntN(1000)) * 77777 // one of 1,000 hosts that are far apart
		} else {
			sources++
		}
		ip := hostAddress(host)

		switch i % 8 {
		case 0, 1, 2, 3: // an accepted message
			put("smtpd[7]: connect from unknown[%s]", ip)
			put("smtpd[7]: 4%09X: client=unknown[%s]", i, ip)
			put("qmgr[8]: 4%09X: from=<a@example.net>, size=1000, nrcpt=1 (queue active)", i)
			put("smtpd[7]: disconnect from unknown[%s] ehlo=1 mail=1 rcpt=1 data=1 quit=1 commands=5", ip)
		case 4, 5: // a few unknown recipients
			for r := range 3 {
				put("smtpd[7]: NOQUEUE: reject: RCPT from unknown[%s]: 550 5.1.1 <name%d@example.org>: "+
					"Recipient address rejected: User unknown in virtual mailbox table; "+
					"from=<spam@example.com> to=<name%d@example.org> proto=ESMTP helo=<%s>", ip, r, r, junk[:200])
			}
		case 6: // a failed login
			put("submission/smtpd[7]: warning: unknown[2001:db8:%x:%x::%x]: SASL LOGIN authentication failed: "+
				"UGFzc3dvcmQ6, sasl_username=user%d@example.org", host>>16, host&0xffff, i&0xffff, i)
			put("smtpd[7]: 5%09X: client=unknown[%s]", i, ip) // a queue ID for which no message follows
		case 7: // a dictionary attack, sometimes after a very long line
			if i%4096 == 7 {
				put("smtpd[7]: %s", junk)
			}
			for range 12 { // odd values of i are returning hosts, except one in 32
				put("smtpd[7]: %s", unknownRecipientLine(ip, "n"))
			}
		}
	}
	return sources, out.Flush()
}

// TestReplayMemoryIsBounded checks that peak memory does not grow with the log. It replays 200 MB, or 10 GB with
// MXSHIELD_TEST_LONG=1.
func TestReplayMemoryIsBounded(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	info, ok := debug.ReadBuildInfo()
	if ok && slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"}) {
		t.Skip("needs a build without the race detector (sudo make test-slow): it increases memory use")
	}

	// The limits include the garbage that tuneGC allows, and a margin for the timing of the collector.
	size := int64(200 << 20)
	limitMB := 128
	if testenv.Long.IsMet() {
		size, limitMB = 10<<30, 256 // this also fills the table of known senders, which takes 55 MB
	}

	// The replay runs in a child process, so that the peak is its own.
	conf := writeTempFile(t, "conf.yaml", "")
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(self, "-test.run=^TestReplayMemoryHelperProcess$", "-test.v", "-test.timeout=0")
	cmd.Env = append(os.Environ(), "AGENT_TEST_REPLAY="+conf)
	var output tailWriter
	cmd.Stdout = &output
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}

	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	sources, writeErr := writeSyntheticLog(in, size)
	in.Close()
	if err := errors.Join(cmd.Wait(), writeErr); err != nil {
		t.Fatalf("feeding the child process: %v\n%s", err, output.tail)
	}

	_, rest, _ := strings.Cut(string(output.tail), "\npeak ")
	var peak, code int
	if _, err := fmt.Sscanf(rest, "%d kB, exit %d", &peak, &code); err != nil {
		t.Fatalf("parsing the report of the child process: %v\n%s", err, output.tail)
	}
	if code != 0 {
		t.Fatalf("replay exited with %d, want 0:\n%s", code, output.tail)
	}
	t.Logf("%d MB, %d sources: peak %d MB\n%s", size>>20, sources, peak>>10, output.tail)

	if peak > limitMB<<10 {
		t.Errorf("peak memory is %d kB, want at most %d MB", peak, limitMB)
	}
}

// tailWriter keeps the last 1200 bytes written to it.
type tailWriter struct{ tail []byte }

func (w *tailWriter) Write(p []byte) (int, error) {
	w.tail = append(w.tail, p...)
	if cut := len(w.tail) - 1200; cut > 0 {
		w.tail = append(w.tail[:0], w.tail[cut:]...)
	}
	return len(p), nil
}
