//go:build linux

package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// panelLogSelector has the selectors of hosting panels that matter for forged lines.
const panelLogSelector = "log_selector = +arguments +received_recipients +smtp_syntax_error +smtp_protocol_error\n"

// websiteScript submits a message as the user nobody. $1 is its recipient, and the other arguments are the names in the
// path of the working directory.
const websiteScript = `recipient=$1; shift; cd /tmp
for name; do mkdir -p -- "$name" && cd -P -- "$name" || exit; done
chroot --userspec=nobody:nogroup --skip-chdir / /usr/sbin/exim4 -odi "$recipient" </dev/null`

// A panelHost is a mail host whose Exim logs like that of cPanel, and which has a website.
type panelHost struct {
	*rig
	exim    *lab.Daemon
	sources []netip.Addr // those that have not been used
}

func newPanelHost(t *testing.T) *panelHost {
	root := requireRootFS(t, lab.KindExim)
	r := newRigWithoutMTA(t, "")
	options := lab.Options{Extra: panelLogSelector}
	exim, err := lab.StartDaemon(t.Context(), r.host, lab.KindExim, root, filepath.Join(r.dir, "mta"), options)
	mustSucceed(t, err)
	r.mta = exim

	h := &panelHost{rig: r, exim: exim, sources: lab.Sources(lab.Attack4, 200)}
	logs := fmt.Sprintf("logs: [{file: %q}, {file: %q}]\n", exim.LogPath(), h.rejectLog())
	r.writeConfig(logs + "traps: [trap@example.org]\n")

	// Bounces count only in a domain that has received mail.
	r.mustDeliver(lab.Legitimate4, mxAddr, lab.LegitimateOptions{Talk: longTimeouts})
	return h
}

func (h *panelHost) rejectLog() string {
	return filepath.Join(filepath.Dir(h.exim.LogPath()), "rejectlog")
}

func (h *panelHost) nextSource() netip.Addr {
	source := h.sources[0]
	h.sources = h.sources[1:]
	return source
}

// sendFromWebsite submits a message from the directory with the given names in its path.
func (h *panelHost) sendFromWebsite(recipient string, names ...string) {
	args := append([]string{"sh", "-c", websiteScript, "sh", recipient}, names...)
	if out, err := h.exim.Run(args...); err != nil {
		h.t.Errorf("the website cannot send mail: %v: %s", err, out)
	}
}

// sendEverySecond makes the website send ordinary mail until stop is called.
func (h *panelHost) sendEverySecond() (stop func()) {
	ctx, cancel := context.WithCancel(h.t.Context())
	var website sync.WaitGroup
	website.Go(func() {
		for ctx.Err() == nil {
			h.sendFromWebsite("user1@example.org", "shop")
			time.Sleep(time.Second)
		}
	})
	return func() {
		cancel()
		website.Wait()
	}
}

// forge makes Exim log attacks by new clients, and returns those clients.
func (h *panelHost) forge() (victims []netip.Addr) {
	now := time.Now().UTC().Format(time.DateTime) + " "
	const rejection = "H=(pc) [IP] F=<a@example.net> rejected RCPT <xNN@example.org>: Unrouteable address"
	const arrival = "1rgXyz-0000NN-Cd <= a@example.net H=(pc) [IP] P=esmtp S=300"

	// repeat returns thirty copies of some lines about a new client.
	repeat := func(lines ...string) (copies []string) {
		victim := h.nextSource()
		victims = append(victims, victim)
		for i := range 30 {
			text := "\n" + now + strings.Join(lines, "\n"+now) + "\n"
			copies = append(copies, strings.NewReplacer("IP", victim.String(), "NN", fmt.Sprint(10+i)).Replace(text))
		}
		return copies
	}

	for _, lines := range [][]string{
		{rejection},
		{`SMTP syntax error in "FOO" H=(pc) [IP] unrecognized command`},
		{arrival + " for trap@example.org"},
		{arrival, "1rgXyz-0000NN-Cd ** xNN@example.org: Unrouteable address", "1rgXyz-0000NN-Cd Completed"},
		{"mx postfix/smtpd[7]: warning: unknown[IP]: SASL LOGIN authentication failed: x, sasl_username=xNN"},
	} {
		// The first name imitates the end of the entry.
		h.sendFromWebsite("user1@example.org", append([]string{"blog 2 args: sendmail -t"}, repeat(lines...)...)...)
	}

	// An address can have a newline too.
	h.sendFromWebsite(`"a` + repeat(strings.Replace(rejection, "xNN", "trap", 1))[0] + `"@example.org`)

	log := readFile(h.t, h.exim.LogPath())
	for _, victim := range victims {
		expectContains(h.t, "Exim's log", log, victim.String())
	}
	return victims
}

// expectOnlyBotsBlocked runs two bots, and checks that they are blocked, but not the victims of earlier forgeries.
func (h *panelHost) expectOnlyBotsBlocked(when string, victims []netip.Addr) {
	h.t.Helper()
	h.blockByGuesses(h.nextSource(), 20)

	// These offences are only in the main log, after the forged lines.
	bot := h.nextSource()
	h.eventually(when+", a bot with bad commands is blocked", func() bool {
		h.sendCommands(bot, mxAddr, shortTimeouts, "EHLO bot.example", "FOO", "BAR", "QUIT")
		return h.why(bot).Decision.Drop
	})
	h.expectNoBlockEntry(when, victims...)
}

// rotate renames Exim's logs and creates no new ones, as Debian's logrotate does.
func (h *panelHost) rotate() {
	mustSucceed(h.t, h.exim.Rotate())
	mustSucceed(h.t, os.Rename(h.rejectLog(), h.rejectLog()+".1"))
}

// TestWebsiteCannotGetClientBlockedThroughExim forges lines in Exim's main log while there is no reject log. Real bots
// must still be blocked, while the website sends mail every second.
func TestWebsiteCannotGetClientBlockedThroughExim(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	h := newPanelHost(t)
	defer h.sendEverySecond()()

	h.start()
	h.expectOnlyBotsBlocked("after the first start", h.forge())

	h.mustStop()
	h.rotate()
	victims := h.forge()
	h.start()
	h.expectOnlyBotsBlocked("after a rotation and a restart", append(victims, h.forge()...))
}

// TestWebsiteCannotGetClientBlockedAfterDisruptions forges lines around each kind of restart and rotation.
func TestWebsiteCannotGetClientBlockedAfterDisruptions(t *testing.T) {
	testenv.Require(t, testenv.Long)
	h := newPanelHost(t)
	defer h.sendEverySecond()()

	// The first start finds forged lines in a rotated log and in the current one.
	h.guessRecipients(h.nextSource(), 1)
	victims := h.forge()
	h.rotate()
	victims = append(victims, h.forge()...)
	h.start()
	h.expectOnlyBotsBlocked("after the first start", victims)

	for _, disruption := range []struct {
		name string
		run  func()
	}{
		{"a restart", func() { h.mustStop(); h.start() }},
		{"a crash", func() { h.kill(); h.start() }},
		{"a rotation", h.rotate},
		{"a crash and a rotation", func() { h.kill(); h.rotate(); h.start() }},
		{"a truncation", func() {
			mustSucceed(t, os.Truncate(h.exim.LogPath(), 0))
			mustSucceed(t, os.Truncate(h.rejectLog(), 0))
		}},
	} {
		victims = append(victims, h.forge()...)
		disruption.run()
		victims = append(victims, h.forge()...)
		h.expectOnlyBotsBlocked("after "+disruption.name, victims)
	}
}
