//go:build linux

package e2e

import (
	"net/netip"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/internal/harness"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// newBootScript imitates a reboot. It mounts another boot ID, as a container manager does, and restarts journald.
const newBootScript = `id=$(mktemp /run/boot.XXXXXX)
cat /proc/sys/kernel/random/uuid >$id
chmod 444 $id
mount --bind $id /proc/sys/kernel/random/boot_id
systemctl restart systemd-journald`

// joinPostfixScript runs its arguments in Postfix's unit.
const joinPostfixScript = `echo $$ >/sys/fs/cgroup$(systemctl show -P ControlGroup postfix@-)/cgroup.procs; exec "$@"`

// perlLogFlood logs as many relay attempts from botNetwork as its first argument says, at the rate in its second.
const perlLogFlood = `($lines, $rate) = @ARGV;
$log = IO::Socket::UNIX->new(Type => SOCK_DGRAM, Peer => "/dev/log") or die $!;
sub now { open my $f, "/proc/uptime"; 0 + <$f> }
$start = now();
for $i (1 .. $lines) {
	select undef, undef, undef, 0.01 while $i % 25 == 0 && now() < $start + $i / $rate;
	$log->send(sprintf '<22>postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[198.18.%d.%d]: 554 5.7.1 ' .
		'<u%3$d@example.com>: Relay access denied; from=<a@example.net> to=<u%3$d@example.com> proto=ESMTP helo=<a>',
		$i >> 8 & 127, $i & 255, $i) or die $!;
}
sleep 1`

// bootJournalHost boots a Debian system without syslog, on which the package is not yet installed.
func bootJournalHost(t *testing.T) *loggingHost {
	testenv.Require(t, testenv.Long, testenv.Kernel)
	return &loggingHost{systemdMachine: bootDebian(t, lab.KindDebian12, nil)}
}

// TestPackageLosesNoJournalLines installs the package after a reboot, and floods the log of Postfix's unit. It prints
// how many guesses attackers get meanwhile, which depends on the load of the machine.
func TestPackageLosesNoJournalLines(t *testing.T) {
	h := bootJournalHost(t)
	for range 40 {
		h.deliver()
	}
	h.eventually("the partner's mail is delivered", func() bool {
		return strings.Count(h.run("journalctl", "--unit=postfix@-"), "status=sent") == 40
	})
	h.run("sh", "-ec", newBootScript)
	expectLacks(t, "the journal of this boot", h.run("journalctl", "--boot"), "status=sent")

	invocation := func() string { return h.run("systemctl", "show", "-P", "InvocationID", "postfix@-") }
	before := invocation()
	h.run("mkdir", "-p", "/etc/mxshield")
	h.appendToConfig("allow: [" + botNetwork.String() + "]") // blocks would not end these lines
	h.apt("install", "/root/package.deb")
	if invocation() != before {
		t.Error("the installation restarted Postfix, want it to keep running")
	}
	h.run("systemctl", "restart", "postfix")
	h.awaitListener(mxAddr)
	h.awaitOnlyInput(mailJournalID)

	// The same number of nonexistent recipients blocks an unknown client, but not the partner.
	h.guess(lab.Legitimate4, 12)
	h.guess(firstGuesser, 12)
	h.eventually("the unknown client is blocked", func() bool { return h.isBlocked(firstGuesser) })
	if h.isBlocked(lab.Legitimate4) {
		t.Error("the partner is blocked, want its mail from before the reboot to count")
	}

	const rate, lines = 2500, 60 * 2500
	var flood sync.WaitGroup
	defer flood.Wait()
	flood.Go(func() {
		start := time.Now()
		out, err := h.systemd.Run("sh", "-ec", joinPostfixScript, "sh",
			"perl", "-MIO::Socket", "-e", perlLogFlood, strconv.Itoa(lines), strconv.Itoa(rate))
		if err != nil {
			t.Errorf("logging the flood: %v\n%s", err, out)
		}
		t.Logf("logged %d lines in %s", lines, time.Since(start).Round(time.Second))
	})
	t.Logf("guesses of attackers 30 ms away: %d", h.runDistantAttackers())
	flood.Wait()

	h.guess(secondGuesser, 1)
	h.eventually("the last line is read", func() bool { return h.countedGuesses(secondGuesser) == 1 })
	status, _ := h.status()
	if got := status.Events["relay_denied"]; got != lines {
		t.Errorf("the agent counted %d lines of the flood, want %d", got, lines)
	}
}

// runDistantAttackers starts a dictionary attack every five seconds for 50 seconds, over a link with a round-trip time
// of 30 ms. It returns the number of guesses that each attacker made before its block.
func (h *loggingHost) runDistantAttackers() []int {
	ctx := h.t.Context()
	l, err := lab.New()
	mustSucceed(h.t, err)
	h.t.Cleanup(func() { mustSucceed(h.t, l.Close()) })
	host, err := l.NewHost("distant")
	mustSucceed(h.t, err)

	mustSucceed(h.t, h.topology.Net.Sysctl("net/ipv4/ip_forward", "1"))
	network := netip.MustParsePrefix("198.19.64.0/18")
	mustSucceed(h.t, harness.LinkWithDelay(ctx, host, h.topology.Net, network, 30*time.Millisecond))
	source := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{198, 19, 64 + 4*byte(i), 1}) }

	// Postfix delays its replies after ten errors in a session.
	options := lab.DictionaryOptions{Talk: shortTimeouts, Domain: stockDomain, Recipients: 1000, PerSession: 10}
	guesses := make([]int, 10)
	var attackers sync.WaitGroup
	for i := range guesses {
		time.Sleep(5 * time.Second)
		attackers.Go(func() { guesses[i] = lab.RunDictionaryAttack(ctx, host, source(i), mxAddr, options).Rejected })
	}
	attackers.Wait()

	for i := range guesses {
		h.eventually(source(i).String()+" is blocked", func() bool { return h.isBlocked(source(i)) })
	}
	return guesses
}

func TestOwnLogRateLimitOverridesPackage(t *testing.T) {
	h := bootJournalHost(t)
	h.apt("install", "/root/package.deb")

	const etc, burst = "/etc/systemd/system/", "[Service]\nLogRateLimitBurst=7\n"
	unit := h.run("cat", "/lib/systemd/system/postfix@.service") + "\n"
	for _, tt := range []struct{ path, text, want string }{
		{etc + "postfix@.service.d/override.conf", burst, "7"},
		{etc + "postfix@-.service.d/override.conf", burst, "7"},
		{etc + "postfix@.service.d/00-early.conf", burst, "7"},
		{"/run/systemd/system/postfix@-.service.d/0.conf", burst, "7"},
		{etc + "service.d/10-all.conf", burst, "7"},
		{etc + "postfix@.service", unit + burst, "7"},
		{etc + "postfix@-.service", unit + burst, "7"},
		{etc + "postfix@.service.d/override.conf", "[Service]\nLogRateLimitIntervalSec=1h\n", "0"},
		{etc + "postfix@.service.d/override.conf", "[Service]\nLogRateLimitIntervalSec=0\n", "300000"},
		{etc + "postfix@.service.d/override.conf", "[Service]\nLogRateLimitBurst=0\n", "300000"},
		{etc + "postfix@.service.d/00-mxshield.conf", "", "0"},
		{etc + "postfix@.service", unit + "#LogRateLimitBurst=7\n", "300000"},
		{etc + "postfix@other.service.d/override.conf", burst, "300000"},
	} {
		h.run("sh", "-ec", `mkdir -p "${1%/*}"; printf %s "$2" >"$1"; systemctl daemon-reload`, "sh", tt.path, tt.text)
		if got := h.run("systemctl", "show", "-P", "LogRateLimitBurst", "postfix@-"); got != tt.want {
			t.Errorf("with %s: LogRateLimitBurst = %s, want %s", tt.path, got, tt.want)
		}
		h.run("rm", tt.path)
	}
}

func TestStalledJournalctlIsReported(t *testing.T) {
	h := bootJournalHost(t)
	h.apt("install", "/root/package.deb")
	h.guess(firstGuesser, 6)
	h.eventually("the agent reads new lines", func() bool { return h.countedGuesses(firstGuesser) == 6 })

	const signalScript = `for pid in $(cat /sys/fs/cgroup/system.slice/mxshield-agent.service/cgroup.procs); do
		! grep -qs -e --follow /proc/$pid/cmdline || kill -$0 $pid
	done`
	const advice = "systemctl set-property mxshield-agent CPUWeight=1000"
	h.run("sh", "-ec", signalScript, "STOP")
	h.awaitGapWarning(advice)
	h.run(strings.Fields(advice)...)

	h.run("sh", "-ec", signalScript, "CONT")
	time.Sleep(40 * time.Second) // until the next check
	h.eventually("the warning clears", func() bool { return !strings.Contains(h.warningsExceptDNS(), advice) })
}
