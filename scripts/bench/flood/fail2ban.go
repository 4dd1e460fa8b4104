//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"regexp"
	"time"

	"github.com/gaissmai/bart"

	"github.com/mxshield/mxshield/scripts/internal/harness"
	"github.com/mxshield/mxshield/scripts/lab"
)

// startFail2ban starts fail2ban on the mail host. To prove that it works, startFail2ban runs a dictionary attack from
// probeAddr, and returns once the firewall drops that address's connections.
func startFail2ban(ctx context.Context, n *network, dir, mailLog string) (*lab.Fail2ban, error) {
	root, err := lab.Root(ctx, lab.CacheDir(), lab.KindFail2ban, nil)
	if err != nil {
		return nil, err
	}
	fail2ban, err := lab.StartFail2banWithNftables(ctx, n.mx, root, dir, mailLog)
	if err != nil {
		return nil, err
	}

	// The commands are pipelined, so that the ban cannot interrupt the session and leave an smtpd process waiting.
	guesses := ""
	for i := range 8 {
		guesses += fmt.Sprintf("RCPT TO:<unknown%d@example.org>\r\n", i)
	}
	to := netip.AddrPortFrom(lab.MX4, 25)
	talk := lab.Talk{Connect: 10 * time.Second, Reply: 10 * time.Second}
	lab.SendCommands(ctx, n.bots, probeAddr, to, talk, []string{botHello, "MAIL FROM:<>", guesses + "QUIT"})

	return fail2ban, harness.Await(ctx, "fail2ban bans a dictionary attacker", func() error {
		if fail2ban.BanCount() == 0 {
			return errors.New("it has logged no ban")
		}
		conn, err := dial(ctx, n.bots, probeAddr, to, 2*time.Second)
		if err != nil {
			return nil // the ban is in effect
		}
		conn.Close()
		return errors.New("the attacker can still connect")
	})
}

// banPattern matches the end of a log line such as "... NOTICE  [postfix] Ban 192.0.2.7".
var banPattern = regexp.MustCompile(`\] (Ban|Unban) (\S+)`)

// bannedPrefixes returns the bans that are in effect according to fail2ban's log.
func bannedPrefixes(f *lab.Fail2ban) (*bart.Lite, error) {
	log, err := os.ReadFile(f.LogPath())
	if err != nil {
		return nil, err
	}

	banned := new(bart.Lite)
	for _, match := range banPattern.FindAllStringSubmatch(string(log), -1) {
		action, addrText := match[1], match[2]
		addr, err := netip.ParseAddr(addrText)
		if err != nil {
			continue
		}

		prefix := netip.PrefixFrom(addr, addr.BitLen())
		if action == "Ban" {
			banned.Insert(prefix)
		} else {
			banned.Delete(prefix)
		}
	}
	return banned, nil
}
