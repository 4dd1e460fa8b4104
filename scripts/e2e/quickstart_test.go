//go:build linux

package e2e

import (
	"net/netip"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// documentedClient is the attacker in the examples of the README and the quick start.
var documentedClient = netip.MustParseAddr("198.18.1.9")

// documentedCommandRE matches a command in an indented example or after a shell prompt that names no host.
var documentedCommandRE = regexp.MustCompile(`(?m)^(?:    |\$ )((?:sudo|echo|cp|mxshieldctl) .*)$`)

// skippedCommandRE matches the commands that build the package, or need a firewall or fail2ban.
// TestSwitchFromFail2ban runs those that change the jails.
var skippedCommandRE = regexp.MustCompile(`^sudo (make|nft) |apt update|golang|backports|fail2ban|--against`)

// enterCheckoutScript precedes each documented command. It enters the checkout, and defines a sudo that only runs its
// arguments, because the machine has no sudo and the test is root.
const enterCheckoutScript = `export HOME=/root && cd /root/checkout && sudo() { "$@"; } && `

// runDocumentedCommands runs the commands of a Markdown file in order, as typed, in a directory that has the results of
// `make build` and `make packages`. After each command, it calls after with the output.
func (m *systemdMachine) runDocumentedCommands(path string, after func(command, output string)) {
	m.t.Helper()

	// The README shows the commands at work before it explains the installation, so those examples run last.
	before, rest, _ := strings.Cut(readFile(m.t, path), "\n## Install\n")
	for _, match := range documentedCommandRE.FindAllStringSubmatch(rest+before, -1) {
		command := match[1]
		if skippedCommandRE.MatchString(command) {
			continue
		}

		after(command, m.run("sh", "-ec", enterCheckoutScript+command))
	}
}

// packageIntroduction begins the text that the package prints on its first installation.
const packageIntroduction = "mxshield is running"

// A documentedStep is a command in the documentation, and its expected result.
type documentedStep struct {
	command, output string // a part of each
	dropped         bool   // whether documentedClient is dropped afterwards
}

// logDocumentedAttack lets documentedClient attack before the installation, and waits until replay can find the attack.
func (m *systemdMachine) logDocumentedAttack() {
	m.t.Helper()
	attack := lab.DictionaryOptions{Talk: longTimeouts, Recipients: rejectsForBlock, Domain: "mx1.example.org"}
	if got := m.runDictionaryAttack(documentedClient, mxAddr, attack); got.Rejected != attack.Recipients {
		m.t.Fatalf("the attack had the result %+v, want %d rejected recipients", got, attack.Recipients)
	}

	m.eventually("the attack is in the journal", func() bool {
		return strings.Count(m.run("journalctl", "--no-pager"), "User unknown") >= attack.Recipients
	})
	time.Sleep(time.Second) // replay reads the journal up to the last full second
}

// attackUntilListed lets documentedClient attack until it is listed. The earlier attack can cause that block while a new
// agent is still reading old records, so it also waits for the agent to reach the end of the journal.
func (m *systemdMachine) attackUntilListed() {
	m.t.Helper()
	m.eventually("the attacker is listed", func() bool {
		m.runDictionaryAttack(documentedClient, mxAddr, lab.DictionaryOptions{Domain: "mx1.example.org"})
		return strings.Contains(m.run("mxshieldctl", "list"), documentedClient.String())
	})
	m.eventually("the agent follows the journal", func() bool {
		s, ok := m.status()
		return ok && len(s.Inputs) == 1 && s.Inputs[0].State == "following"
	})
}

// followDocument runs the commands of a Markdown file, and checks that the steps occur among them in order. The steps
// after the installation refer to the block of documentedClient.
func (m *systemdMachine) followDocument(path string, steps []documentedStep) {
	m.runDocumentedCommands(path, func(command, output string) {
		if len(steps) == 0 || !strings.Contains(command, steps[0].command) {
			return
		}
		step := steps[0]
		steps = steps[1:]

		expectContains(m.t, path+": "+command, output, step.output)
		if step.command == "apt install" {
			expectContains(m.t, path+": "+command, output, packageIntroduction)
			m.attackUntilListed()
		}
		m.eventually("the effect of "+command, func() bool {
			return m.connectTimesOut(documentedClient, mxAddr) == step.dropped
		})
	})

	if len(steps) > 0 {
		m.t.Errorf("%s has no command %q", path, steps[0].command)
	}
}

// TestDocumentedInstallationsWorkAsTyped follows the quick start on a stock Debian mail server, purges the package, and
// then follows the README. The machine is mx1 of the quick start, and its peers are down.
func TestDocumentedInstallationsWorkAsTyped(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	m := bootDebian(t, lab.KindDebian12, map[string]string{
		"/root/checkout/bin/mxshield-agent":       filepath.Join(binDir, "mxshield-agent"),
		"/root/checkout/ctl/manual/mxshield.yaml": "../../ctl/manual/mxshield.yaml",
	})
	m.run("chmod", "644", "/root/checkout/ctl/manual/mxshield.yaml")
	m.run("install", "-D", "/root/package.deb", "/root/checkout/bin/packages/mxshield_1_all.deb")
	if err := m.topology.MX[0].StartNXDomainResolver(t.Context(), netip.MustParseAddr("127.0.0.1")); err != nil {
		t.Fatal(err)
	}

	m.logDocumentedAttack()

	m.followDocument("../../ctl/manual/quickstart.md", []documentedStep{
		{command: "replay", output: replaySummary},
		{command: "apt install", output: installSummary},
		{command: "check", output: "postfix"},
		{command: "status", output: "following"},
		{command: "systemctl restart"}, // joins the cluster
		{command: "mxshieldctl peers", output: "192.0.2.26"},
		{command: "list", output: documentedClient.String()},
		{command: "list --known", output: "no blocked client has accepted mail"},
		{command: "allow add", output: "203.0.113.0/28"},
		{command: "systemctl reload", dropped: true}, // ends the dry run
		{command: "why", output: "BLOCKED", dropped: true},
		{command: "unblock"},
	})

	// The config was created before the package, but must have the permissions of a normal installation.
	const config = "/etc/mxshield/mxshield.yaml"
	if got := strings.TrimSpace(m.run("stat", "-c", "%a %G", config)); got != "640 mxshield" {
		t.Errorf("the quick start leaves a config with mode and group %q, want 640 mxshield", got)
	}

	// Only the first installation prints the introduction.
	output := m.apt("install", "--reinstall", "/root/package.deb")
	expectLacks(t, "a reinstall", output, packageIntroduction)

	m.apt("purge", "mxshield")
	m.followDocument("../../README.md", []documentedStep{
		{command: "replay", output: replaySummary},
		{command: "apt install", output: installSummary},
		{command: "why", output: "would be BLOCKED"},
		{command: "unblock"},
	})
}

// The replay and the installer report the documented client in these words.
const (
	replaySummary  = "mxshield would have blocked 1 IP address"
	installSummary = "mxshield's rules match 1 IP address"
)
