//go:build linux

package main

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/mxshield/mxshield/scripts/internal/harness"
	"github.com/mxshield/mxshield/scripts/lab"
)

// A mailServer is the MTA under attack: a real Postfix or Exim with stock limits, in a private root file system.
type mailServer struct {
	lab.MTA
	host *lab.Host // the mail host or its container
}

// newServerHost returns the host on which the MTA is to run. For a container, it publishes the ports as Docker does.
func newServerHost(ctx context.Context, l *lab.Lab, mx *lab.Host, server string) (*lab.Host, error) {
	if server != serverContainer {
		return mx, nil
	}

	container, err := l.NewHost("container")
	if err != nil {
		return nil, err
	}
	if err := mx.AttachContainer(container, 0); err != nil {
		return nil, err
	}

	root, err := lab.Root(ctx, lab.CacheDir(), lab.KindFail2ban, nil) // this root file system has the nft command
	if err != nil {
		return nil, err
	}
	rules := fmt.Sprintf(`table inet nat {
		chain prerouting {
			type nat hook prerouting priority dstnat
			iifname eth0 meta nfproto ipv4 tcp dport { 25, 587 } dnat ip to %s
			iifname eth0 meta nfproto ipv6 tcp dport { 25, 587 } dnat ip6 to %s
		}
	}`, lab.ContainerAddr4(0), lab.ContainerAddr6(0))
	if out, err := mx.Command("chroot", root, "nft", rules).CombinedOutput(); err != nil {
		return nil, fmt.Errorf("add the DNAT rules: %w: %s", err, out)
	}
	return container, nil
}

// startServer starts the cell's MTA on h, with its files in dir.
func startServer(ctx context.Context, h *lab.Host, dir string, c cell) (*mailServer, error) {
	root, err := lab.Root(ctx, lab.CacheDir(), c.serverKind(), nil)
	if err != nil {
		return nil, err
	}

	// The policy service simulates a slow content filter, if the flood has one.
	policy := harness.Policy{Filter: c.Flood.Filter}
	if err := policy.Serve(ctx, h); err != nil {
		return nil, err
	}

	options := lab.Options{Recipients: c.Flood.Backlog.Accounts(), Resolver: mtaResolverAddr}
	if c.Server == serverExim {
		options.Extra = "host_lookup = *\n" // as in Exim's default configuration file
		if policy.Filter > 0 {
			options.Extra += harness.EximFilter
		}
		exim, err := lab.StartDaemon(ctx, h, lab.KindExim, root, dir, options)
		if err != nil {
			return nil, err
		}
		return &mailServer{exim, h}, harness.WriteEximWrapper(exim.Bin(), root, filepath.Join(dir, "conf"))
	}

	options.Main = maps.Clone(harness.StockPostfixSettings)
	if policy.Filter > 0 {
		options.Main["smtpd_end_of_data_restrictions"] = harness.PostfixPolicyCheck
	}
	options.Postscreen = c.Defense.Postscreen
	options.AuthOnMX = c.Flood.Kind == "password"
	postfix, err := lab.StartPostfix(ctx, h, root, dir, options)
	if err != nil {
		return nil, err
	}
	return &mailServer{postfix, h}, nil
}

// writeHistory replaces the mail log with one that has a message from each known sender on each of the last HistoryDays
// days, so that a defense finds earlier mail from them.
func (m *mailServer) writeHistory(c cell) error {
	if c.Flood.HistoryDays == 0 {
		return nil
	}

	var log strings.Builder
	for age := c.Flood.HistoryDays; age > 0; age-- {
		day := time.Now().AddDate(0, 0, -age)
		for n := range knownSenders {
			messageID := age*knownSenders + n
			log.WriteString(harness.LoggedMessage(c.serverKind(), day, messageID, c.Flood.senderAddr(n)))
		}
	}
	return os.WriteFile(m.LogPath(), []byte(log.String()), 0o644)
}

// prefork makes Postfix start 90 of its 100 processes, so that the first seconds of the flood depend less on how fast
// the machine starts programs. Idle processes exit after 100 s.
func (m *mailServer) prefork(ctx context.Context, port uint16) error {
	loopback := netip.MustParseAddr("127.0.0.1")
	// Postfix needs a process for each open session, so all sessions stay open until prefork returns.
	for range 90 {
		conn, err := dial(ctx, m.host, loopback, netip.AddrPortFrom(loopback, port), harness.SetupTimeout)
		if err != nil {
			return fmt.Errorf("start the smtpd processes: %w", err)
		}
		defer conn.Close()

		s := newSession(conn, 0)
		s.awaitGreeting(harness.SetupTimeout)
		if s.err != nil {
			return fmt.Errorf("start the smtpd processes: %w", s.err)
		}
		defer s.command("QUIT", "221")
	}
	return nil
}

// verifyLogged returns an error unless the mail log contains one of the texts.
func (m *mailServer) verifyLogged(texts ...string) error {
	log, err := os.ReadFile(m.LogPath())
	if err != nil {
		return err
	}
	for _, text := range texts {
		if strings.Contains(string(log), text) {
			return nil
		}
	}
	return fmt.Errorf("the mail log has no line with %q", texts)
}

// verifySaturated returns an error unless the server has reached its limit of processes or connections, or the limit
// per client, which keeps a single address from filling Postfix.
func (m *mailServer) verifySaturated() error {
	return m.verifyLogged("has reached its process limit", "too many connections", "concurrency limit exceeded")
}

// verifyPostscreen checks that postscreen drops a client that pregreets, and has tested the known senders.
func (m *mailServer) verifyPostscreen(ctx context.Context, n *network, f flood) error {
	options := lab.PregreetOptions{Talk: lab.Talk{Connect: 10 * time.Second, Reply: harness.SetupTimeout}}
	got := lab.Pregreet(ctx, n.bots, probeAddr, netip.AddrPortFrom(lab.MX4, 25), options)
	if got.Ended != 1 { // sessions that the server has closed
		return fmt.Errorf("postscreen did not drop a client that pregreets: %+v", got)
	}
	if f.isSubmission() {
		return nil
	}

	for sender := range knownSenders {
		line := fmt.Sprintf("PASS NEW [%s]", f.senderAddr(sender))
		isCached := func() error { return m.verifyLogged(line) }
		err := harness.Await(ctx, "postscreen has cached the known senders", isCached)
		if err != nil {
			return err
		}
	}
	return nil
}
