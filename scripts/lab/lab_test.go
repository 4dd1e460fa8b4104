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

func TestLegitimateMailIsLogged(t *testing.T) {
	t.Parallel()
	forEachMTA(t, Options{}, func(t *testing.T, top *Topology, m MTA) {
		for _, c := range []struct {
			from netip.Addr
			to   netip.AddrPort
		}{{Legitimate4, mx25}, {Legitimate6, mx25v6}} {
			r := SendLegitimateMail(t.Context(), top.Net, c.from, c.to, LegitimateOptions{Messages: 3, Unknown: 1, To: []string{"user1@example.org", "user50@example.org"}})
			if r.Accepted != 3 || len(r.Latencies) != 3 || r.Quantile(1) <= 0 {
				t.Fatalf("got %+v", r)
			}
			from := regexp.QuoteMeta(c.from.String())
			id := ""
			for _, line := range awaitLog(t, m, 3, `postfix/smtpd\[\d+\]: [A-Za-z0-9]+: client=unknown\[`+from+`\]`) {
				id = regexp.MustCompile(`: ([A-Za-z0-9]+): client=`).FindStringSubmatch(line)[1]
			}
			awaitLog(t, m, 1, `postfix/qmgr\[\d+\]: `+id+`: from=<sender@example\.net>, size=\d+, nrcpt=2 \(queue active\)`)
			awaitLog(t, m, 3, `: reject: RCPT from unknown\[`+from+`\]: 550 5\.1\.1 <left\d\.0@example\.org>: Recipient address rejected: User unknown`)
		}
	})
}

func TestUnknownRecipientsAndRelayAttemptsAreRejected(t *testing.T) {
	t.Parallel()
	forEachMTA(t, Options{}, func(t *testing.T, top *Topology, m MTA) {
		from := Sources(Attack4, 1)[0]
		r := RunDictionaryAttack(t.Context(), top.Net, from, mx25, DictionaryOptions{Recipients: 7, PerSession: 3})
		if r.Sessions != 3 || r.Rejected != 7 || r.Accepted != 0 || r.FirstOffence.IsZero() || r.Blocked() {
			t.Fatalf("got %+v", r)
		}
		awaitLog(t, m, 7, `postfix/smtpd\[\d+\]: NOQUEUE: reject: RCPT from unknown\[198\.18\.0\.1\]: 550 5\.1\.1 <guess[0-9.]+@example\.org>: Recipient address rejected: User unknown in virtual mailbox table; from=<sender@example\.net> to=<guess[0-9.]+@example\.org> proto=ESMTP helo=<client\.example\.net>`)
		awaitLog(t, m, 3, `postfix/smtpd\[\d+\]: disconnect from unknown\[198\.18\.0\.1\].* rcpt=0/\d`)

		r = RelayProbe(t.Context(), top.Net, from, mx25, RelayOptions{})
		if r.Rejected != 1 {
			t.Fatalf("got %+v", r)
		}
		awaitLog(t, m, 1, `NOQUEUE: reject: RCPT from unknown\[198\.18\.0\.1\]: 554 5\.7\.1 <victim@example\.com>: Relay access denied; from=`)
	})
}

func TestHostileClientStringsReachPostfixLog(t *testing.T) {
	t.Parallel()
	l, top := newTopology(t)
	m := startPostfix(t, l, top, Options{})
	from := Sources(Attack6, 2)[1]
	r := RunDictionaryAttack(t.Context(), top.Net, from, mx25v6, DictionaryOptions{
		Talk:       Talk{Helo: "connect from evil[203.0.113.10]", From: `<"a>: Relay access denied; x"@example.net>`},
		Recipients: 1,
		Rcpt:       []string{`<"x> from mx[192.0.2.1]: 550 5.1.1"@example.org>`},
	})
	if r.Rejected != 1 {
		t.Fatalf("got %+v", r)
	}
	line := awaitLog(t, m, 1, `NOQUEUE: reject: RCPT from unknown\[2001:db8:bad:1::1\]: `)[0]
	for _, want := range []string{"helo=<connect?from?evil[203.0.113.10]>", "x> from mx[192.0.2.1]: 550 5.1.1", "Relay access denied; x"} {
		if !strings.Contains(line, want) {
			t.Errorf("%q is not in %q", want, line)
		}
	}
}

func TestSASLLoginsAreCheckedAndLogged(t *testing.T) {
	t.Parallel()
	forEachMTA(t, Options{AuthOnMX: true}, func(t *testing.T, top *Topology, m MTA) {
		from := Sources(Attack4, 1)[0]
		for _, c := range []struct {
			to                netip.AddrPort
			mechanism, daemon string
		}{{mx587, "LOGIN", "postfix/submission/smtpd"}, {mx587, "PLAIN", "postfix/submission/smtpd"}, {mx25, "LOGIN", "postfix/smtpd"}} {
			r := RunSASLBruteForce(t.Context(), top.Net, from, c.to, SASLOptions{Attempts: 5, PerSession: 2, Mechanism: c.mechanism})
			if r.Sessions != 3 || r.Rejected != 5 || r.Accepted != 0 {
				t.Fatalf("%+v: got %+v", c, r)
			}
			awaitLog(t, m, 5, c.daemon+`\[\d+\]: warning: unknown\[198\.18\.0\.1\]: SASL `+c.mechanism+` authentication failed`)
			awaitLog(t, m, 1, c.daemon+`\[\d+\]: disconnect from unknown\[198\.18\.0\.1\].* auth=0/2 `)

			r = RunSASLBruteForce(t.Context(), top.Net, from, c.to, SASLOptions{
				Attempts:  1,
				Users:     []string{"user7@example.org"},
				Password:  "secret",
				Mechanism: c.mechanism,
			})
			if r.Accepted != 1 || r.Rejected != 0 {
				t.Fatalf("%+v, the right password: got %+v", c, r)
			}
		}
		// An authenticated user may send mail to any domain.
		r := SendLegitimateMail(t.Context(), top.Net, Legitimate4, mx587, LegitimateOptions{User: "user7@example.org", Password: "secret", To: []string{"friend@example.com"}})
		if r.Accepted != 1 {
			t.Fatalf("submission: got %+v", r)
		}
		awaitLog(t, m, 1, `postfix/submission/smtpd\[\d+\]: [A-Za-z0-9]+: client=unknown\[203\.0\.113\.10\], sasl_method=PLAIN, sasl_username=user7@example\.org`)
	})
}

func TestPostscreenRejectsPregreetAndPassesLegitimateClient(t *testing.T) {
	t.Parallel()
	l, top := newTopology(t)
	m := startPostfix(t, l, top, Options{Postscreen: true})
	from := Sources(Attack4, 1)[0]
	r := Pregreet(t.Context(), top.Net, from, mx25, PregreetOptions{})
	if r.Accepted != 0 || r.Rejected != 1 {
		t.Fatalf("got %+v", r)
	}
	awaitLog(t, m, 1, `postfix/postscreen\[\d+\]: PREGREET 25 after [0-9.]+ from \[198\.18\.0\.1\]:\d+: EHLO client\.example\.net`)
	awaitLog(t, m, 1, `postfix/postscreen\[\d+\]: NOQUEUE: reject: RCPT from \[198\.18\.0\.1\]:\d+: 550 5\.5\.1 Protocol error`)

	h := SendLegitimateMail(t.Context(), top.Net, Legitimate4, mx25, LegitimateOptions{Messages: 2})
	if h.Accepted != 2 || h.Quantile(1) < 2*time.Second || h.Quantile(0) > time.Second {
		t.Fatalf("want a greeting delay for the first message only, got %+v", h)
	}
	awaitLog(t, m, 1, `postfix/postscreen\[\d+\]: PASS NEW \[203\.0\.113\.10\]:\d+`)
	awaitLog(t, m, 1, `postfix/qmgr\[\d+\]: .* \(queue active\)`)
}

func TestRotateStartsNewLogFile(t *testing.T) {
	t.Parallel()
	forEachMTA(t, Options{}, func(t *testing.T, top *Topology, m MTA) {
		if r := SendLegitimateMail(t.Context(), top.Net, Legitimate4, mx25, LegitimateOptions{}); r.Accepted != 1 {
			t.Fatalf("got %+v", r)
		}
		awaitLog(t, m, 1, `queue active`)
		before, err := os.Stat(m.LogPath())
		if err != nil {
			t.Fatal(err)
		}
		if err := m.Rotate(); err != nil {
			t.Fatal(err)
		}
		after, err := os.Stat(m.LogPath())
		if err != nil || os.SameFile(before, after) {
			t.Fatalf("the log was not replaced by a new file (error %v)", err)
		}
		if r := SendLegitimateMail(t.Context(), top.Net, Legitimate6, mx25v6, LegitimateOptions{}); r.Accepted != 1 {
			t.Fatalf("after the rotation: got %+v", r)
		}
		awaitLog(t, m, 1, `client=unknown\[2001:db8:600d::10\]`)
		old, _ := filepath.Glob(m.LogPath() + ".*")
		if len(old) != 1 {
			t.Fatalf("got rotated files %q, want one", old)
		}
		awaitFile(t, old[0], 1, `client=unknown\[203\.0\.113\.10\]`)
	})
}

func TestPostconfReportsLogPathAndNetworks(t *testing.T) {
	t.Parallel()
	o := Options{MyNetworks: []netip.Prefix{netip.MustParsePrefix("203.0.113.0/28"), netip.MustParsePrefix("2001:db8:600d::/64")}}
	forEachMTA(t, o, func(t *testing.T, _ *Topology, m MTA) {
		cmd := exec.Command("sh", "-c", "postconf -h maillog_file mynetworks && postconf mynetworks")
		cmd.Env = []string{"PATH=" + m.Bin() + ":" + os.Getenv("PATH")}
		out, err := cmd.CombinedOutput()
		nets := "127.0.0.0/8 [::1]/128 203.0.113.0/28 [2001:db8:600d::]/64\n"
		if want := m.LogPath() + "\n" + nets + "mynetworks = " + nets; err != nil || string(out) != want {
			t.Errorf("got %v\n%s want\n%s", err, out, want)
		}
	})
}

func TestDictionaryAttackFromFiftySourcesIsLogged(t *testing.T) {
	t.Parallel()
	l, top := newTopology(t)
	m := startPostfix(t, l, top, Options{})
	for _, c := range []struct {
		sources []netip.Addr
		to      netip.AddrPort
	}{{Sources(Attack4, 50), mx25}, {Sources(Attack6, 50), mx25v6}} {
		all := RunClients(t.Context(), c.sources, 20, func(ctx context.Context, from netip.Addr) Result {
			return RunDictionaryAttack(ctx, top.Net, from, c.to, DictionaryOptions{Recipients: 5, PerSession: 5})
		})
		if r := SumResults(all); r.Sessions != 50 || r.Rejected != 250 || r.Blocked() || r.ConnectErrors != 0 {
			t.Fatalf("got %+v", r)
		}
		for _, a := range c.sources {
			awaitLog(t, m, 5, `NOQUEUE: reject: RCPT from unknown\[`+regexp.QuoteMeta(a.String())+`\]: 550 5\.1\.1 `)
		}
	}
}

// A blackhole route on the mail host simulates a blocked source.
func TestConnectTimesOutOnlyWhenPacketsAreDropped(t *testing.T) {
	l, top := newTopology(t)
	if _, err := StartFallback(t.Context(), top.MX[0], filepath.Join(l.Dir(), "mta"), Options{}); err != nil {
		t.Fatal(err)
	}
	from := Sources(Attack4, 2)
	hole := &net.IPNet{IP: from[0].AsSlice(), Mask: net.CIDRMask(32, 32)}
	if err := top.MX[0].Do(func() error { return netlink.RouteAdd(&netlink.Route{Dst: hole, Type: unix.RTN_BLACKHOLE}) }); err != nil {
		t.Fatal(err)
	}
	for i, want := range []bool{true, false} {
		if got := ConnectTimesOut(t.Context(), top.Net, from[i], mx25, 300*time.Millisecond); got != want {
			t.Errorf("%s: got %v", from[i], got)
		}
	}
	// A refused connection is a response, not a timeout.
	if ConnectTimesOut(t.Context(), top.Net, from[1], netip.AddrPortFrom(MX4, 26), 300*time.Millisecond) {
		t.Error("a refused connection was reported as a timeout")
	}
	r := RunDictionaryAttack(t.Context(), top.Net, from[0], mx25, DictionaryOptions{Talk: Talk{Connect: 200 * time.Millisecond}})
	if r.ConnectTimeouts != 1 || !r.Blocked() || r.FirstTimeout.IsZero() || r.Sessions != 0 {
		t.Errorf("got %+v", r)
	}
	// Canceling the context stops the client and must not be counted as a block.
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	r = RunDictionaryAttack(ctx, top.Net, from[0], mx25, DictionaryOptions{Talk: Talk{Persist: true}, Recipients: 1000})
	if r.Blocked() || r.Rejected >= 1000 {
		t.Errorf("cancelled: got %+v", r)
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
		for _, c := range []struct{ from, to netip.Addr }{{Legitimate4, MXAddr4(i)}, {Legitimate6, MXAddr6(i)}} {
			if r := SendLegitimateMail(t.Context(), top.Net, c.from, netip.AddrPortFrom(c.to, 25), LegitimateOptions{}); r.Accepted != 1 {
				t.Fatalf("%s to %s: got %+v", c.from, c.to, r)
			}
		}
	}
	// The mail hosts can reach each other.
	if r := SendLegitimateMail(t.Context(), top.MX[0], MXAddr4(0), netip.AddrPortFrom(MXAddr4(2), 25), LegitimateOptions{}); r.Accepted != 1 {
		t.Fatalf("mx1 to mx3: got %+v", r)
	}
}

// A partition drops the packets between its two sides and no others. Probes show this for each individual packet.
func TestPartitionDropsOnlyTrafficBetweenSides(t *testing.T) {
	l := newLab(t)
	top, err := l.Cluster(3)
	if err != nil {
		t.Fatal(err)
	}
	// No server is listening, so a reachable host responds with a reset.
	lost := func(from, to int, ipv6 bool) bool {
		a, b := MXAddr4(from), MXAddr4(to)
		if ipv6 {
			a, b = MXAddr6(from), MXAddr6(to)
		}
		return ConnectTimesOut(t.Context(), top.MX[from], a, netip.AddrPortFrom(b, 25), 300*time.Millisecond)
	}
	both := func(ok func(ipv6 bool) bool) bool { return ok(false) && ok(true) }
	waitConnected := func() {
		t.Helper()
		end := time.Now().Add(30 * time.Second) // links and neighbor entries may take a moment to come up
		for !both(func(ipv6 bool) bool { return !lost(0, 2, ipv6) && !lost(2, 1, ipv6) && !lost(0, 1, ipv6) }) {
			if time.Now().After(end) {
				t.Fatal("packets are lost although there is no partition")
			}
		}
	}
	waitConnected()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	probes := make(chan []Probe, 1)
	go func() {
		all, err := ProbeUntil(ctx, top.MX[0], MXAddr4(0), netip.AddrPortFrom(MXAddr4(2), 25), 5*time.Millisecond)
		if err != nil {
			t.Error(err)
		}
		probes <- all
	}()
	time.Sleep(200 * time.Millisecond) // collect some probes before the partition
	if err := top.Partition([]int{0, 1}, []int{2}); err != nil {
		t.Fatal(err)
	}
	cut := time.Now()
	if !both(func(ipv6 bool) bool {
		return lost(0, 2, ipv6) && lost(1, 2, ipv6) && lost(2, 0, ipv6) && !lost(0, 1, ipv6)
	}) {
		t.Error("the partition does not separate exactly the given hosts")
	}
	for i := range top.MX {
		if ConnectTimesOut(t.Context(), top.Net, Legitimate4, netip.AddrPortFrom(MXAddr4(i), 25), 300*time.Millisecond) {
			t.Errorf("mx%d is unreachable from Net during the partition", i+1)
		}
	}
	healStart := time.Now()
	if err := top.Heal([]int{0, 1}, []int{2}); err != nil {
		t.Fatal(err)
	}
	healEnd := time.Now()
	waitConnected()
	time.Sleep(200 * time.Millisecond) // collect some probes after the partition
	stop()
	all := <-probes
	count := map[string]int{}
	for _, k := range all {
		answered := !k.Answered.IsZero()
		switch {
		case answered && k.Answered.Before(k.Began):
			t.Errorf("probe was answered before it started: %+v", k)
		case answered && k.Answered.Before(cut):
			count["before"]++
		case k.Began.After(cut) && k.Began.Before(healStart):
			count["cut"]++
			if answered {
				t.Errorf("probe sent %s after the start of the partition was answered", k.Began.Sub(cut))
			}
		case answered && k.Began.After(healEnd):
			count["after"]++
		}
	}
	if count["before"] == 0 || count["cut"] == 0 || count["after"] == 0 {
		t.Errorf("want probes in every phase, got %v of %d", count, len(all))
	}
}

// A child process must see the machine's mounts, including bpffs.
func TestCommandSharesMountNamespace(t *testing.T) {
	_, top := newTopology(t)
	out, err := top.MX[0].Command("readlink", "/proc/self/ns/mnt", "/proc/self/ns/net").CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	mnt, _ := os.Readlink("/proc/self/ns/mnt")
	netw, _ := os.Readlink("/proc/self/ns/net")
	if f := strings.Fields(string(out)); len(f) != 2 || f[0] != mnt || f[1] == netw {
		t.Fatalf("child is in namespaces %q, parent in %s %s; want only the network namespace to differ", f, mnt, netw)
	}
}

func TestPostfixRunsWithoutOverlayFS(t *testing.T) {
	t.Parallel()
	l, top := newTopology(t)
	m := startPostfix(t, l, top, Options{copyRoot: true})
	if r := SendLegitimateMail(t.Context(), top.Net, Legitimate4, mx25, LegitimateOptions{}); r.Accepted != 1 {
		t.Fatalf("got %+v", r)
	}
	awaitLog(t, m, 1, `queue active`)
}

// findLeftovers lists the remaining resources of the labs of process pid: namespaces, mounts, directories, and
// processes that are children of pid or run in one of the given network namespaces.
func findLeftovers(t *testing.T, pid int, namespaces []unix.Stat_t) (out []string) {
	t.Helper()
	own := fmt.Sprintf("%s%d-", namePrefix, pid)
	for _, dir := range []string{netnsDir, os.TempDir()} {
		for _, name := range dirNames(dir) {
			if strings.HasPrefix(name, own) {
				out = append(out, "file "+filepath.Join(dir, name))
			}
		}
	}
	info, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(info)) {
		if strings.Contains(line, own) {
			out = append(out, "mount "+line)
		}
	}
	for _, name := range dirNames("/proc") {
		p, err := strconv.Atoi(name)
		if err != nil || p == os.Getpid() || !isAlive(p) {
			continue
		}
		stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", p))
		f := strings.Fields(string(stat[strings.LastIndexByte(string(stat), ')')+1:]))
		if len(f) > 1 && f[1] == strconv.Itoa(pid) || inNamespaces(p, namespaces) {
			cmdline, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", p))
			out = append(out, fmt.Sprintf("process %d %q", p, cmdline))
		}
	}
	return out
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

func TestCloseRemovesAllResources(t *testing.T) {
	before := findLeftovers(t, os.Getpid(), nil)
	if len(before) != 0 {
		t.Skip("skipped: lab resources already exist: ", before)
	}
	l, top := newTopology(t)
	p := startPostfix(t, l, top, Options{Postscreen: true})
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
	if conn, err := top.Net.Dial(t.Context(), Legitimate4, mx25); err != nil {
		t.Fatal(err)
	} else {
		defer conn.Close()
	}
	if got := findLeftovers(t, os.Getpid(), namespaces); len(got) < 6 {
		t.Fatalf("findLeftovers does not detect a running lab: %q", got)
	}

	start := time.Now()
	results := make(chan error, 3)
	for range 3 {
		go func() { results <- l.Close() }()
	}
	for range 3 {
		if err := <-results; err != nil {
			t.Error(err)
		}
	}
	t.Logf("closed in %v", time.Since(start).Round(time.Millisecond))
	if got := findLeftovers(t, os.Getpid(), namespaces); len(got) != 0 {
		t.Errorf("left behind:\n%s", strings.Join(got, "\n"))
	}
	if err := p.Stop(); err != nil {
		t.Errorf("stop after close: %v", err)
	}
	if _, err := l.NewHost("late"); !errors.Is(err, ErrClosed) {
		t.Errorf("NewHost after Close: got %v, want ErrClosed", err)
	}
	if err := top.Net.AddLocalRoute(netip.MustParsePrefix("198.51.100.0/24")); !errors.Is(err, ErrClosed) {
		t.Errorf("AddLocal after Close: got %v, want ErrClosed", err)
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
		t.Fatalf("findLeftovers does not detect the killed lab: %q", got)
	}
	if err := RemoveOrphanedLabs(); err != nil {
		t.Fatal(err)
	}
	if got := findLeftovers(t, child.Process.Pid, namespaces); len(got) != 0 {
		t.Errorf("left behind:\n%s", strings.Join(got, "\n"))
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
			t.Fatalf("%v\n%s", err, out)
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
		t.Errorf("left behind: %q", names)
	}

	stuck := filepath.Join(netnsDir, namePrefix+"999999999-1-mx")
	exitOnError(os.MkdirAll(filepath.Join(stuck, "full"), 0o755))
	if err := RemoveOrphanedLabs(); err == nil {
		t.Error("Sweep returned no error for a non-empty directory")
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
	if _, err := PostfixRoot(ctx, cache, func(s string) { logged += s }); !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(logged, "waiting") {
		t.Errorf("got error %v and log %q, want a timeout while waiting for the lock", err, logged)
	}
}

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
			t.Errorf("%s: got %v", name, got)
		}
	}
}

func TestSourcesSpreadsAddressesOverNetworks(t *testing.T) {
	for _, c := range []struct {
		p       netip.Prefix
		n, want int
		last    string
	}{
		{Attack4, 257, 257, "198.18.0.2"},
		{Attack6, 257, 257, "2001:db8:bad:100::1"},
		{netip.MustParsePrefix("198.18.0.0/30"), 10, 3, "198.18.0.3"},
		{netip.MustParsePrefix("2001:db8:bad::/63"), 10, 2, "2001:db8:bad:1::1"},
	} {
		got := Sources(c.p, c.n)
		if len(got) != c.want || got[len(got)-1].String() != c.last {
			t.Errorf("Sources(%s, %d): got %d addresses, ending with %s", c.p, c.n, len(got), got[len(got)-1])
		}
	}
}

// On Ubuntu, /etc/resolv.conf is a link into /run, and StartSystemd boots an overlay of the machine's root.
func TestServerStartsIfResolvConfIsADanglingLink(t *testing.T) {
	l, top := newTopology(t)
	etc := filepath.Join(l.Dir(), "mta/upper/etc")
	if err := errors.Join(os.MkdirAll(etc, 0o755), os.Symlink("../run/systemd/resolve/stub-resolv.conf", etc+"/resolv.conf")); err != nil {
		t.Fatal(err)
	}
	out, err := startPostfix(t, l, top, Options{}).Run("cat", "/etc/resolv.conf")
	if err != nil || !strings.HasPrefix(string(out), "nameserver ") {
		t.Errorf("resolv.conf is %q, %v", out, err)
	}
}
