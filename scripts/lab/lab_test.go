//go:build linux

package lab

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/scripts/testenv"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

var (
	mx25   = netip.AddrPortFrom(MX4, 25)
	mx25v6 = netip.AddrPortFrom(MX6, 25)
	mx587  = netip.AddrPortFrom(MX4, 587)
)

func newLab(t *testing.T) *Lab {
	t.Helper()
	testenv.Require(t, testenv.Kernel)
	l, err := New()
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		if err := l.Close(); err != nil {
			t.Errorf("close the lab: %v", err)
		}
	})
	return l
}

func newTopology(t *testing.T) (*Lab, *Topology) {
	t.Helper()
	l := newLab(t)
	top, err := l.StandardTopology()
	if err != nil {
		t.Fatal(err)
	}
	return l, top
}

func postfixRoot(t *testing.T) string {
	t.Helper()
	dir, err := PostfixRoot(t.Context(), CacheDir(), func(s string) { t.Log(s) })
	testenv.Require(t, testenv.Packages(err))
	return dir
}

// forEachMTA runs test against a real Postfix and against the Fallback server.
func forEachMTA(t *testing.T, o Options, test func(*testing.T, *Topology, MTA)) {
	t.Helper()
	t.Run("postfix", func(t *testing.T) {
		l, top := newTopology(t)
		test(t, top, startPostfix(t, l, top, o))
	})
	t.Run("fallback", func(t *testing.T) {
		l, top := newTopology(t)
		f, err := StartFallback(t.Context(), top.MX[0], filepath.Join(l.Dir(), "mta"), o)
		if err != nil {
			t.Fatal(err)
		}
		test(t, top, f)
	})
}

func startPostfix(t *testing.T, l *Lab, top *Topology, o Options) *Postfix {
	t.Helper()
	root := postfixRoot(t)
	start := time.Now()
	p, err := StartPostfix(t.Context(), top.MX[0], root, filepath.Join(l.Dir(), "mta"), o)
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("%s started in %v", p.Name(), time.Since(start).Round(time.Millisecond))
	return p
}

// awaitLog waits until at least want lines of the MTA's log match pattern, and returns them.
func awaitLog(t *testing.T, m MTA, want int, pattern string) []string {
	t.Helper()
	return awaitFile(t, m.LogPath(), want, pattern)
}

func awaitFile(t *testing.T, path string, want int, pattern string) []string {
	t.Helper()
	re := regexp.MustCompile(`(?m)^.*` + pattern + `.*$`)

	var text []byte
	for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		text, _ = os.ReadFile(path)
		if got := re.FindAllString(string(text), -1); len(got) >= want {
			return got
		}
	}

	t.Fatalf("%s has fewer than %d lines with %q:\n%s", path, want, pattern, lastBytes(text, 4000))
	return nil
}

// counts holds the numbers of a client's accepted and rejected recipients, messages or logins.
type counts struct{ accepted, rejected int }

// wantCounts ends the test unless the client had the wanted counts.
func wantCounts(t *testing.T, what string, r Result, want counts) {
	t.Helper()
	if r.Accepted != want.accepted || r.Rejected != want.rejected {
		t.Fatalf("%s: %d accepted and %d rejected, want %d and %d; result: %+v",
			what, r.Accepted, r.Rejected, want.accepted, want.rejected, r)
	}
}

// wantSessions ends the test unless the client was greeted in the given number of sessions.
func wantSessions(t *testing.T, what string, r Result, want int) {
	t.Helper()
	if r.Sessions != want {
		t.Fatalf("%s: %d sessions, want %d; result: %+v", what, r.Sessions, want, r)
	}
}

// deliverOne sends one message, and ends the test unless the server accepts it.
func deliverOne(t *testing.T, h *Host, from netip.Addr, to netip.AddrPort) {
	t.Helper()
	r := SendLegitimateMail(t.Context(), h, from, to, LegitimateOptions{})
	wantCounts(t, fmt.Sprintf("message from %s to %s", from, to), r.Result, counts{accepted: 1})
}

// Three messages are sent, each to two users and one unknown recipient. The log must show them in Postfix's format.
func TestLegitimateMailIsLogged(t *testing.T) {
	t.Parallel()
	forEachMTA(t, Options{}, func(t *testing.T, top *Topology, mta MTA) {
		for _, tt := range []struct {
			from netip.Addr
			to   netip.AddrPort
		}{{Legitimate4, mx25}, {Legitimate6, mx25v6}} {
			r := SendLegitimateMail(t.Context(), top.Net, tt.from, tt.to, LegitimateOptions{
				Messages: 3,
				Unknown:  1,
				To:       []string{"user1@example.org", "user50@example.org"},
			})
			wantCounts(t, "mail from "+tt.from.String(), r.Result, counts{accepted: 3})
			if len(r.Latencies) != 3 || r.Quantile(1) <= 0 {
				t.Fatalf("mail from %s: latencies = %v, want three, with a positive maximum", tt.from, r.Latencies)
			}

			from := regexp.QuoteMeta(tt.from.String())
			clientLines := awaitLog(t, mta, 3, `postfix/smtpd\[\d+\]: [A-Za-z0-9]+: client=unknown\[`+from+`\]`)
			lastLine := clientLines[len(clientLines)-1]
			queueID := regexp.MustCompile(`: ([A-Za-z0-9]+): client=`).FindStringSubmatch(lastLine)[1]
			awaitLog(t, mta, 1, `postfix/qmgr\[\d+\]: `+queueID+
				`: from=<sender@example\.net>, size=\d+, nrcpt=2 \(queue active\)`)
			awaitLog(t, mta, 3, `: reject: RCPT from unknown\[`+from+`\]: `+
				`550 5\.1\.1 <left\d\.0@example\.org>: Recipient address rejected: User unknown`)
		}
	})
}

func TestUnknownRecipientsAndRelayAttemptsAreRejected(t *testing.T) {
	t.Parallel()
	forEachMTA(t, Options{}, func(t *testing.T, top *Topology, mta MTA) {
		from := Sources(Attack4, 1)[0]
		r := RunDictionaryAttack(t.Context(), top.Net, from, mx25, DictionaryOptions{Recipients: 7, PerSession: 3})
		wantSessions(t, "dictionary attack", r, 3) // of 3, 3 and 1 recipients
		wantCounts(t, "dictionary attack", r, counts{rejected: 7})
		if r.FirstOffence.IsZero() {
			t.Fatal("dictionary attack: FirstOffence is zero, want the time of the first rejection")
		}
		if r.Blocked() {
			t.Fatalf("dictionary attack: Blocked() = true, want false; result: %+v", r)
		}
		awaitLog(t, mta, 7, `postfix/smtpd\[\d+\]: NOQUEUE: reject: RCPT from unknown\[198\.18\.0\.1\]: `+
			`550 5\.1\.1 <guess[0-9.]+@example\.org>: Recipient address rejected: `+
			`User unknown in virtual mailbox table; `+
			`from=<sender@example\.net> to=<guess[0-9.]+@example\.org> proto=ESMTP helo=<client\.example\.net>`)
		awaitLog(t, mta, 3, `postfix/smtpd\[\d+\]: disconnect from unknown\[198\.18\.0\.1\].* rcpt=0/\d`)

		r = RelayProbe(t.Context(), top.Net, from, mx25, RelayOptions{})
		wantCounts(t, "relay probe", r, counts{rejected: 1})
		awaitLog(t, mta, 1, `NOQUEUE: reject: RCPT from unknown\[198\.18\.0\.1\]: `+
			`554 5\.7\.1 <victim@example\.com>: Relay access denied; from=`)
	})
}

// A client puts text that looks like other log messages into its HELO and addresses. Postfix must log that text.
func TestHostileClientStringsReachPostfixLog(t *testing.T) {
	t.Parallel()
	l, top := newTopology(t)
	mta := startPostfix(t, l, top, Options{})
	from := Sources(Attack6, 2)[1]

	r := RunDictionaryAttack(t.Context(), top.Net, from, mx25v6, DictionaryOptions{
		Talk:       Talk{Helo: "connect from evil[203.0.113.10]", From: `<"a>: Relay access denied; x"@example.net>`},
		Recipients: 1,
		Rcpt:       []string{`<"x> from mx[192.0.2.1]: 550 5.1.1"@example.org>`},
	})
	wantCounts(t, "session with hostile strings", r, counts{rejected: 1})

	line := awaitLog(t, mta, 1, `NOQUEUE: reject: RCPT from unknown\[2001:db8:bad:1::1\]: `)[0]
	for _, want := range []string{
		"helo=<connect?from?evil[203.0.113.10]>",
		"x> from mx[192.0.2.1]: 550 5.1.1",
		"Relay access denied; x",
	} {
		if !strings.Contains(line, want) {
			t.Errorf("Postfix logged %q, want it to contain %q", line, want)
		}
	}
}

func TestSASLLoginsAreCheckedAndLogged(t *testing.T) {
	t.Parallel()
	forEachMTA(t, Options{AuthOnMX: true}, func(t *testing.T, top *Topology, mta MTA) {
		from := Sources(Attack4, 1)[0]
		for _, tt := range []struct {
			to                netip.AddrPort
			mechanism, daemon string
		}{
			{mx587, "LOGIN", "postfix/submission/smtpd"},
			{mx587, "PLAIN", "postfix/submission/smtpd"},
			{mx25, "LOGIN", "postfix/smtpd"},
		} {
			what := fmt.Sprintf("AUTH %s at %s", tt.mechanism, tt.to)
			r := RunSASLBruteForce(t.Context(), top.Net, from, tt.to, SASLOptions{
				Attempts:   5,
				PerSession: 2,
				Mechanism:  tt.mechanism,
			})
			wantSessions(t, what+" with a wrong password", r, 3) // of 2, 2 and 1 attempts
			wantCounts(t, what+" with a wrong password", r, counts{rejected: 5})
			awaitLog(t, mta, 5, tt.daemon+`\[\d+\]: warning: unknown\[198\.18\.0\.1\]: `+
				`SASL `+tt.mechanism+` authentication failed`)
			awaitLog(t, mta, 1, tt.daemon+`\[\d+\]: disconnect from unknown\[198\.18\.0\.1\].* auth=0/2 `)

			r = RunSASLBruteForce(t.Context(), top.Net, from, tt.to, SASLOptions{
				Attempts:  1,
				Users:     []string{"user7@example.org"},
				Password:  "secret",
				Mechanism: tt.mechanism,
			})
			wantCounts(t, what+" with the right password", r, counts{accepted: 1})
		}

		// An authenticated user may send mail to any domain.
		r := SendLegitimateMail(t.Context(), top.Net, Legitimate4, mx587, LegitimateOptions{
			User:     "user7@example.org",
			Password: "secret",
			To:       []string{"friend@example.com"},
		})
		wantCounts(t, "submission", r.Result, counts{accepted: 1})
		awaitLog(t, mta, 1, `postfix/submission/smtpd\[\d+\]: [A-Za-z0-9]+: client=unknown\[203\.0\.113\.10\], `+
			`sasl_method=PLAIN, sasl_username=user7@example\.org`)
	})
}

func TestPostscreenRejectsPregreetAndPassesLegitimateClient(t *testing.T) {
	t.Parallel()
	l, top := newTopology(t)
	mta := startPostfix(t, l, top, Options{Postscreen: true})

	from := Sources(Attack4, 1)[0]
	r := Pregreet(t.Context(), top.Net, from, mx25, PregreetOptions{})
	wantCounts(t, "pregreet", r, counts{rejected: 1})
	awaitLog(t, mta, 1, `postfix/postscreen\[\d+\]: PREGREET 25 after [0-9.]+ from \[198\.18\.0\.1\]:\d+: `+
		`EHLO client\.example\.net`)
	awaitLog(t, mta, 1, `postfix/postscreen\[\d+\]: NOQUEUE: reject: RCPT from \[198\.18\.0\.1\]:\d+: `+
		`550 5\.5\.1 Protocol error`)

	mail := SendLegitimateMail(t.Context(), top.Net, Legitimate4, mx25, LegitimateOptions{Messages: 2})
	wantCounts(t, "legitimate mail", mail.Result, counts{accepted: 2})
	slowest, fastest := mail.Quantile(1), mail.Quantile(0)
	if slowest < 2*time.Second || fastest > time.Second {
		t.Fatalf("latencies = %v, want a greeting delay for the first message only", mail.Latencies)
	}
	awaitLog(t, mta, 1, `postfix/postscreen\[\d+\]: PASS NEW \[203\.0\.113\.10\]:\d+`)
	awaitLog(t, mta, 1, `postfix/qmgr\[\d+\]: .* \(queue active\)`)
}

func TestRotateStartsNewLogFile(t *testing.T) {
	t.Parallel()
	forEachMTA(t, Options{}, func(t *testing.T, top *Topology, mta MTA) {
		deliverOne(t, top.Net, Legitimate4, mx25)
		awaitLog(t, mta, 1, `queue active`)

		before, err := os.Stat(mta.LogPath())
		if err != nil {
			t.Fatal(err)
		}
		if err := mta.Rotate(); err != nil {
			t.Fatal(err)
		}
		after, err := os.Stat(mta.LogPath())
		if err != nil {
			t.Fatalf("no log after Rotate: %v", err)
		}
		if os.SameFile(before, after) {
			t.Fatal("the log is the same file after Rotate, want a new one")
		}

		deliverOne(t, top.Net, Legitimate6, mx25v6)
		awaitLog(t, mta, 1, `client=unknown\[2001:db8:600d::10\]`)
		old, _ := filepath.Glob(mta.LogPath() + ".*")
		if len(old) != 1 {
			t.Fatalf("got rotated files %q, want one", old)
		}
		awaitFile(t, old[0], 1, `client=unknown\[203\.0\.113\.10\]`)
	})
}

func TestPostconfReportsLogPathAndNetworks(t *testing.T) {
	t.Parallel()
	o := Options{MyNetworks: []netip.Prefix{
		netip.MustParsePrefix("203.0.113.0/28"),
		netip.MustParsePrefix("2001:db8:600d::/64"),
	}}
	forEachMTA(t, o, func(t *testing.T, _ *Topology, mta MTA) {
		cmd := exec.Command("sh", "-c", "postconf -h maillog_file mynetworks && postconf mynetworks")
		cmd.Env = []string{"PATH=" + mta.Bin() + ":" + os.Getenv("PATH")}
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("postconf: %v\n%s", err, out)
		}

		nets := "127.0.0.0/8 [::1]/128 203.0.113.0/28 [2001:db8:600d::]/64\n"
		want := mta.LogPath() + "\n" + nets + "mynetworks = " + nets
		if string(out) != want {
			t.Errorf("postconf printed:\n%s\nwant:\n%s", out, want)
		}
	})
}

func TestDictionaryAttackFromFiftySourcesIsLogged(t *testing.T) {
	t.Parallel()
	l, top := newTopology(t)
	mta := startPostfix(t, l, top, Options{})

	for _, tt := range []struct {
		sources []netip.Addr
		to      netip.AddrPort
	}{{Sources(Attack4, 50), mx25}, {Sources(Attack6, 50), mx25v6}} {
		all := RunClients(t.Context(), tt.sources, 20, func(ctx context.Context, from netip.Addr) Result {
			return RunDictionaryAttack(ctx, top.Net, from, tt.to, DictionaryOptions{Recipients: 5, PerSession: 5})
		})

		total := SumResults(all)
		what := "attack on " + tt.to.String()
		wantSessions(t, what, total, 50)
		wantCounts(t, what, total, counts{rejected: 50 * 5})
		if total.Blocked() || total.ConnectErrors != 0 {
			t.Fatalf("%s: result = %+v, want no timeouts and no connection errors", what, total)
		}
		for _, a := range tt.sources {
			awaitLog(t, mta, 5, `NOQUEUE: reject: RCPT from unknown\[`+regexp.QuoteMeta(a.String())+`\]: 550 5\.1\.1 `)
		}
	}
}

// A blackhole route on the mail host simulates a blocked source.
func TestConnectTimesOutOnlyWhenPacketsAreDropped(t *testing.T) {
	l, top := newTopology(t)
	if _, err := StartFallback(t.Context(), top.MX[0], filepath.Join(l.Dir(), "mta"), Options{}); err != nil {
		t.Fatal(err)
	}

	sources := Sources(Attack4, 2)
	blocked, reachable := sources[0], sources[1]
	hole := &net.IPNet{IP: blocked.AsSlice(), Mask: net.CIDRMask(32, 32)}
	err := top.MX[0].Do(func() error {
		return netlink.RouteAdd(&netlink.Route{Dst: hole, Type: unix.RTN_BLACKHOLE})
	})
	if err != nil {
		t.Fatal(err)
	}

	if !ConnectTimesOut(t.Context(), top.Net, blocked, mx25, 300*time.Millisecond) {
		t.Error("ConnectTimesOut from the blocked source = false, want true")
	}
	if ConnectTimesOut(t.Context(), top.Net, reachable, mx25, 300*time.Millisecond) {
		t.Error("ConnectTimesOut from another source = true, want false")
	}

	// A refused connection is a response, not a timeout.
	if ConnectTimesOut(t.Context(), top.Net, reachable, netip.AddrPortFrom(MX4, 26), 300*time.Millisecond) {
		t.Error("a refused connection was reported as a timeout")
	}

	shortTimeout := DictionaryOptions{Talk: Talk{Connect: 200 * time.Millisecond}}
	r := RunDictionaryAttack(t.Context(), top.Net, blocked, mx25, shortTimeout)
	if r.ConnectTimeouts != 1 || !r.Blocked() {
		t.Errorf("blocked client: ConnectTimeouts = %d and Blocked() = %v, want 1 and true",
			r.ConnectTimeouts, r.Blocked())
	}
	if r.FirstTimeout.IsZero() {
		t.Error("blocked client: FirstTimeout is zero, want the time of the first SYN")
	}
	wantSessions(t, "blocked client", r, 0)

	// Canceling the context stops the client and must not be counted as a block.
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	r = RunDictionaryAttack(ctx, top.Net, blocked, mx25, DictionaryOptions{Talk: Talk{Persist: true}, Recipients: 1000})
	if r.Blocked() {
		t.Errorf("canceled client: Blocked() = true, want false; result: %+v", r)
	}
	if r.Rejected >= 1000 {
		t.Errorf("canceled client: %d recipients rejected, want fewer than 1000", r.Rejected)
	}
}

func TestClusterHostsAreReachable(t *testing.T) {
	l := newLab(t)
	top, err := l.Cluster(3)
	if err != nil {
		t.Fatal(err)
	}

	for i, mx := range top.MX {
		if _, err := StartFallback(t.Context(), mx, filepath.Join(l.Dir(), mx.Name()), Options{}); err != nil {
			t.Fatal(err)
		}
		deliverOne(t, top.Net, Legitimate4, netip.AddrPortFrom(MXAddr4(i), 25))
		deliverOne(t, top.Net, Legitimate6, netip.AddrPortFrom(MXAddr6(i), 25))
	}

	// The mail hosts can reach each other.
	deliverOne(t, top.MX[0], MXAddr4(0), netip.AddrPortFrom(MXAddr4(2), 25))
}

// A partition drops the packets between its two sides and no others. Probes show this for each individual packet.
func TestPartitionDropsOnlyTrafficBetweenSides(t *testing.T) {
	l := newLab(t)
	top, err := l.Cluster(3)
	if err != nil {
		t.Fatal(err)
	}

	// wrongPaths describes the paths that lose packets and should not, or the reverse. No server is listening, so a
	// reachable host responds with a reset.
	type path struct {
		from, to int // indexes of mail hosts
		wantLost bool
	}
	wrongPaths := func(paths ...path) (wrong []string) {
		for _, hostAddr := range []func(int) netip.Addr{MXAddr4, MXAddr6} {
			for _, p := range paths {
				src := hostAddr(p.from)
				dst := netip.AddrPortFrom(hostAddr(p.to), 25)
				isLost := ConnectTimesOut(t.Context(), top.MX[p.from], src, dst, 300*time.Millisecond)
				if isLost != p.wantLost {
					wrong = append(wrong, fmt.Sprintf("%s to %s is lost: %t", src, dst, isLost))
				}
			}
		}
		return wrong
	}

	waitConnected := func() {
		t.Helper()
		end := time.Now().Add(30 * time.Second) // links and neighbor entries may take a moment to come up
		for len(wrongPaths(path{from: 0, to: 2}, path{from: 2, to: 1}, path{from: 0, to: 1})) > 0 {
			if time.Now().After(end) {
				t.Fatal("packets are lost although there is no partition")
			}
		}
	}

	// Probe from the first host to the third throughout the test.
	waitConnected()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	probes := make(chan []Probe, 1)
	go func() {
		all, err := ProbeUntil(ctx, top.MX[0], MXAddr4(0), netip.AddrPortFrom(MXAddr4(2), 25), 5*time.Millisecond)
		if err != nil {
			t.Errorf("ProbeUntil: %v", err)
		}
		probes <- all
	}()
	time.Sleep(200 * time.Millisecond) // collect some probes before the partition

	// Separate the third host from the other two.
	if err := top.Partition([]int{0, 1}, []int{2}); err != nil {
		t.Fatal(err)
	}
	cut := time.Now()
	wrong := wrongPaths(
		path{from: 0, to: 2, wantLost: true},
		path{from: 1, to: 2, wantLost: true},
		path{from: 2, to: 0, wantLost: true},
		path{from: 0, to: 1, wantLost: false},
	)
	if len(wrong) > 0 {
		t.Errorf("the partition does not separate exactly the given hosts: %q", wrong)
	}

	for i := range top.MX {
		to := netip.AddrPortFrom(MXAddr4(i), 25)
		if ConnectTimesOut(t.Context(), top.Net, Legitimate4, to, 300*time.Millisecond) {
			t.Errorf("mx%d is unreachable from Net during the partition", i+1)
		}
	}

	// Join the hosts again.
	healStart := time.Now()
	if err := top.Heal([]int{0, 1}, []int{2}); err != nil {
		t.Fatal(err)
	}
	healEnd := time.Now()
	waitConnected()
	time.Sleep(200 * time.Millisecond) // collect some probes after the partition
	stop()

	// Only the probes from before and after the partition may have been answered.
	all := <-probes
	count := map[string]int{}
	for _, probe := range all {
		answered := !probe.Answered.IsZero()
		switch {
		case answered && probe.Answered.Before(probe.Began):
			t.Errorf("probe was answered before it started: %+v", probe)
		case answered && probe.Answered.Before(cut):
			count["before"]++
		case probe.Began.After(cut) && probe.Began.Before(healStart):
			count["cut"]++
			// On a busy machine, the last probe can begin before the end of the partition and be sent after it.
			if answered && probe.Answered.Before(healStart) {
				t.Errorf("probe sent %s after the start of the partition was answered", probe.Began.Sub(cut))
			}
		case answered && probe.Began.After(healEnd):
			count["after"]++
		}
	}

	if count["before"] == 0 || count["cut"] == 0 || count["after"] == 0 {
		t.Errorf("probes per phase = %v of %d, want some before, during and after the partition", count, len(all))
	}
}

// A child process must see the machine's mounts, including bpffs.
func TestCommandSharesMountNamespace(t *testing.T) {
	_, top := newTopology(t)
	out, err := top.MX[0].Command("readlink", "/proc/self/ns/mnt", "/proc/self/ns/net").CombinedOutput()
	if err != nil {
		t.Fatalf("readlink: %v: %s", err, out)
	}

	parentMount, _ := os.Readlink("/proc/self/ns/mnt")
	parentNet, _ := os.Readlink("/proc/self/ns/net")
	child := strings.Fields(string(out))
	if len(child) != 2 || child[0] != parentMount || child[1] == parentNet {
		t.Fatalf("child is in namespaces %q, parent in %s %s; want only the network namespace to differ",
			child, parentMount, parentNet)
	}
}

func TestPostfixRunsWithoutOverlayFS(t *testing.T) {
	t.Parallel()
	l, top := newTopology(t)
	mta := startPostfix(t, l, top, Options{copyRoot: true})
	deliverOne(t, top.Net, Legitimate4, mx25)
	awaitLog(t, mta, 1, `queue active`)
}

// findLeftovers lists the remaining resources of the labs of process pid: namespaces, mounts, directories, and
// processes that are children of pid or run in one of the given network namespaces.
func findLeftovers(t *testing.T, pid int, namespaces []unix.Stat_t) (leftovers []string) {
	t.Helper()
	own := fmt.Sprintf("%s%d-", namePrefix, pid)
	for _, dir := range []string{netnsDir, os.TempDir()} {
		for _, name := range dirNames(dir) {
			if strings.HasPrefix(name, own) {
				leftovers = append(leftovers, "file "+filepath.Join(dir, name))
			}
		}
	}

	info, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(info)) {
		if strings.Contains(line, own) {
			leftovers = append(leftovers, "mount "+line)
		}
	}

	for _, name := range dirNames("/proc") {
		other, err := strconv.Atoi(name)
		if err != nil || other == os.Getpid() || !isAlive(other) {
			continue
		}
		stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", other))
		// The command name in parentheses is followed by the state and the parent's PID.
		afterName := string(stat[strings.LastIndexByte(string(stat), ')')+1:])
		fields := strings.Fields(afterName)
		isChild := len(fields) > 1 && fields[1] == strconv.Itoa(pid)
		if isChild || inNamespaces(other, namespaces) {
			cmdline, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", other))
			leftovers = append(leftovers, fmt.Sprintf("process %d %q", other, cmdline))
		}
	}
	return leftovers
}

func statNamespaces(hosts ...*Host) (out []unix.Stat_t) {
	for _, h := range hosts {
		var st unix.Stat_t
		if unix.Stat(h.Netns(), &st) == nil {
			out = append(out, st)
		}
	}
	return out
}

func TestPostfixDeliversDespitePrivateUmask(t *testing.T) {
	previous := unix.Umask(0o077)
	defer unix.Umask(previous)

	l, top := newTopology(t)
	mta := startPostfix(t, l, top, Options{})
	deliverOne(t, top.Net, Legitimate4, mx25)
	awaitLog(t, mta, 1, `queue active`)
}

func TestCloseRemovesAllResources(t *testing.T) {
	testenv.Require(t, testenv.Kernel)
	before := findLeftovers(t, os.Getpid(), nil)
	if len(before) != 0 {
		t.Fatalf("earlier tests have left %q, want no lab resources", before)
	}

	l, top := newTopology(t)
	postfix := startPostfix(t, l, top, Options{Postscreen: true})
	namespaces := statNamespaces(top.MX[0], top.Net)

	// Start a process that ignores SIGTERM, like an agent that is shutting down, and keep a client connected.
	stubborn := top.MX[0].Command("sh", "-c", "trap '' TERM; echo deaf; sleep 1000; sleep 1000")
	pipe, err := stubborn.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := stubborn.Start(); err != nil {
		t.Fatal(err)
	}
	if _, err := pipe.Read(make([]byte, 4)); err != nil {
		t.Fatal(err)
	}
	go stubborn.Wait()
	conn, err := top.Net.Dial(t.Context(), Legitimate4, mx25)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	if got := findLeftovers(t, os.Getpid(), namespaces); len(got) < 6 {
		t.Fatalf("findLeftovers of a running lab = %q, want at least 6 resources", got)
	}

	// Close the lab from several goroutines at once.
	start := time.Now()
	results := make(chan error, 3)
	for range 3 {
		go func() { results <- l.Close() }()
	}
	for range 3 {
		if err := <-results; err != nil {
			t.Errorf("concurrent Close: %v", err)
		}
	}
	t.Logf("closed in %v", time.Since(start).Round(time.Millisecond))
	if got := findLeftovers(t, os.Getpid(), namespaces); len(got) != 0 {
		t.Errorf("after Close, want no resources, got:\n%s", strings.Join(got, "\n"))
	}

	if err := postfix.Stop(); err != nil {
		t.Errorf("stop after close: %v", err)
	}
	if _, err := l.NewHost("late"); !errors.Is(err, ErrClosed) {
		t.Errorf("NewHost after Close: got %v, want ErrClosed", err)
	}
	if err := top.Net.AddLocalRoute(netip.MustParsePrefix("198.51.100.0/24")); !errors.Is(err, ErrClosed) {
		t.Errorf("AddLocalRoute after Close: got %v, want ErrClosed", err)
	}
}

// TestMain also lets the test binary act as the lab process that TestSweepCleansUpAfterKilledProcess kills.
func TestMain(m *testing.M) {
	if os.Getenv("MXSHIELD_LAB_VICTIM") == "" {
		_ = flag.Set("test.parallel", strconv.Itoa(max(4, runtime.GOMAXPROCS(0)))) // the tests mostly wait for Postfix
		os.Exit(m.Run())
	}

	l, err := New()
	exitOnError(err)
	top, err := l.StandardTopology()
	exitOnError(err)
	root, err := PostfixRoot(context.Background(), CacheDir(), nil)
	exitOnError(err)
	_, err = StartPostfix(context.Background(), top.MX[0], root, filepath.Join(l.Dir(), "mta"), Options{})
	exitOnError(err)
	exitOnError(top.MX[0].Command("sleep", "1000").Start())

	fmt.Println("ready", top.MX[0].Netns(), top.Net.Netns())
	select {}
}

func exitOnError(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// A child process starts a lab with Postfix and is killed. RemoveOrphanedLabs must remove all that it leaves.
func TestSweepCleansUpAfterKilledProcess(t *testing.T) {
	newLab(t)
	postfixRoot(t)

	child := exec.Command("/proc/self/exe")
	child.Env = append(os.Environ(), "MXSHIELD_LAB_VICTIM=1")
	child.Stderr = os.Stderr
	out, err := child.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}

	var mx, netHost string
	_, err = fmt.Fscanf(out, "ready %s %s\n", &mx, &netHost)
	namespaces := statNamespaces(&Host{path: mx}, &Host{path: netHost})
	_ = child.Process.Signal(syscall.SIGKILL)
	_ = child.Wait()
	if err != nil || len(namespaces) != 2 {
		t.Fatalf("the child process did not become ready: %v", err)
	}

	if got := findLeftovers(t, child.Process.Pid, namespaces); len(got) < 4 {
		t.Fatalf("findLeftovers of the killed lab = %q, want at least 4 resources", got)
	}

	if err := RemoveOrphanedLabs(); err != nil {
		t.Fatal(err)
	}
	if got := findLeftovers(t, child.Process.Pid, namespaces); len(got) != 0 {
		t.Errorf("after RemoveOrphanedLabs, want no resources, got:\n%s", strings.Join(got, "\n"))
	}
}

// Running `ip netns add` while a lab is open bind-mounts /run/netns on itself, which hides the lab's namespace mounts.
// Close must still remove them. Leftovers that cannot be removed must not prevent a new lab. The test runs in a
// subprocess with a private /run/netns.
func TestCloseRemovesShadowedNamespaces(t *testing.T) {
	if os.Getenv("MXSHIELD_LAB_COVERED") == "" {
		testenv.Require(t, testenv.Kernel)
		cmd := exec.Command("/proc/self/exe", "-test.run=^TestCloseRemovesShadowedNamespaces$", "-test.v")
		cmd.Env = append(os.Environ(), "MXSHIELD_LAB_COVERED=1")
		cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("the test failed in its subprocess: %v\n%s", err, out)
		}
		return
	}

	exitOnError(os.MkdirAll(netnsDir, 0o755))
	exitOnError(unix.Mount("netns", netnsDir, "tmpfs", 0, ""))
	l := newLab(t)
	if _, err := l.NewHost("mx"); err != nil {
		t.Fatal(err)
	}

	// Repeat the mounts that `ip netns add` performs.
	exitOnError(unix.Mount(netnsDir, netnsDir, "none", unix.MS_BIND|unix.MS_REC, ""))
	exitOnError(unix.Mount("", netnsDir, "none", unix.MS_SHARED|unix.MS_REC, ""))
	if _, err := l.NewHost("late"); err != nil {
		t.Fatal(err)
	}

	if err := l.Close(); err != nil {
		t.Errorf("close a lab with shadowed namespace mounts: %v", err)
	}
	if names := dirNames(netnsDir); len(names) != 0 {
		t.Errorf("namespaces after Close = %q, want none", names)
	}

	// Simulate a leftover that cannot be removed: a directory with content, named after a dead process.
	stuck := filepath.Join(netnsDir, namePrefix+"999999999-1-mx")
	exitOnError(os.MkdirAll(filepath.Join(stuck, "full"), 0o755))
	if err := RemoveOrphanedLabs(); err == nil {
		t.Error("RemoveOrphanedLabs returned no error for a non-empty directory")
	}
	newLab(t)
}

// An interrupted download must leave no partial root, and the temporary directory of a dead run must be removed.
func TestInterruptedDownloadLeavesNoPartialRootFS(t *testing.T) {
	newLab(t)
	cache := t.TempDir()
	rel, err := hostRelease()
	testenv.Require(t, testenv.Packages(err))
	for _, dir := range []string{"tmp-dead/root/usr", rel.cacheKey() + "without-lab.json"} {
		if err := os.MkdirAll(filepath.Join(cache, dir), 0o755); err != nil {
			t.Fatal(err)
		}
	}

	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	if dir, err := PostfixRoot(ctx, cache, nil); err == nil {
		t.Fatalf("got root %s, want an error", dir)
	}

	// The package lists are kept, so that the next attempt only downloads what is missing.
	left := slices.DeleteFunc(dirNames(cache), func(name string) bool { return strings.HasPrefix(name, "apt-") })
	slices.Sort(left)
	want := []string{"lock", rel.cacheKey() + "without-lab.json"}
	slices.Sort(want)
	if !slices.Equal(left, want) { // the order depends on the distribution's name
		t.Errorf("the cache holds %q, want %q", left, want)
	}

	// A caller must wait while another process holds the lock.
	unlock, err := lockFile(t.Context(), filepath.Join(cache, "lock"), func(string) {})
	if err != nil {
		t.Fatal(err)
	}
	defer unlock()

	ctx, cancel = context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	logged := ""
	_, err = PostfixRoot(ctx, cache, func(s string) { logged += s })
	if !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("PostfixRoot with a locked cache: error = %v, want a timeout", err)
	}
	if !strings.Contains(logged, "waiting") {
		t.Errorf("PostfixRoot with a locked cache logged %q, want a note that it is waiting", logged)
	}
}

// The name of a lab's resource begins with the PID of its process. No process has the PID 999999999.
func TestIsOrphanedMatchesOnlyLabsOfDeadProcesses(t *testing.T) {
	for name, want := range map[string]bool{
		fmt.Sprintf("%s%d-1-mx", namePrefix, os.Getpid()): false,
		namePrefix + "999999999-1-mx":                     true,
		namePrefix + "999999999-1-":                       true,
		namePrefix + "999999999":                          false,
		namePrefix + "x-1-mx":                             false,
		"mx":                                              false,
		"other-" + namePrefix + "999999999-1-mx":          false,
	} {
		if got := isOrphaned(name); got != want {
			t.Errorf("isOrphaned(%q) = %v, want %v", name, got, want)
		}
	}
}

func TestSourcesSpreadsAddressesOverNetworks(t *testing.T) {
	for _, tt := range []struct {
		prefix  netip.Prefix
		n, want int
		last    string
	}{
		{Attack4, 257, 257, "198.18.0.2"}, // after one address from each /24, a second from the first
		{Attack6, 257, 257, "2001:db8:bad:100::1"},
		{netip.MustParsePrefix("198.18.0.0/30"), 10, 3, "198.18.0.3"},
		{netip.MustParsePrefix("2001:db8:bad::/63"), 10, 2, "2001:db8:bad:1::1"},
	} {
		got := Sources(tt.prefix, tt.n)
		if len(got) != tt.want {
			t.Errorf("Sources(%s, %d) returned %d addresses, want %d", tt.prefix, tt.n, len(got), tt.want)
			continue
		}
		if last := got[len(got)-1]; last.String() != tt.last {
			t.Errorf("Sources(%s, %d) ends with %s, want %s", tt.prefix, tt.n, last, tt.last)
		}
	}
}

// On Ubuntu, /etc/resolv.conf is a link into /run, and StartSystemd boots an overlay of the machine's root.
func TestServerStartsIfResolvConfIsADanglingLink(t *testing.T) {
	l, top := newTopology(t)
	etc := filepath.Join(l.Dir(), "mta/upper/etc")
	if err := os.MkdirAll(etc, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink("../run/systemd/resolve/stub-resolv.conf", etc+"/resolv.conf"); err != nil {
		t.Fatal(err)
	}

	out, err := startPostfix(t, l, top, Options{}).Run("cat", "/etc/resolv.conf")
	if err != nil {
		t.Fatalf("read the server's resolv.conf: %v", err)
	}
	if !strings.HasPrefix(string(out), "nameserver ") {
		t.Errorf("resolv.conf = %q, want a nameserver line", out)
	}
}
