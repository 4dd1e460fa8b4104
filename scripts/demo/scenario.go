//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/scripts/lab"
)

// This file has the steps of the demo, each of which prints what happens and verifies the result. Three mail hosts run
// the mxshield agent and share their blocks. The attacks go to mx1, and the commands are run on mx3.
// In log-only mode, the steps that need real packets are skipped.

// These are the indexes of the hosts that have a part in the demo.
const (
	mx1 = 0
	mx3 = 2
)

// demoTimeout limits the start of the agents, and then the scenario. Only a very busy machine needs this long.
const demoTimeout = 3 * time.Minute

var attackers = lab.Sources(lab.Attack4, 100)

// scenario is the demo on a running cluster.
type scenario struct{ *cluster }

// runDemo shows each part of the demo.
func runDemo(ctx context.Context, c *cluster) error {
	ctx, cancel := context.WithTimeout(ctx, demoTimeout)
	defer cancel()

	s := &scenario{c}
	parts := []func(context.Context) error{
		s.showAttack, s.showPacketFlood, s.showDNSBL, s.showUnblock, s.showAgentCrash,
	}
	for _, part := range parts {
		if err := part(ctx); err != nil {
			return err
		}
	}

	fmt.Printf("\nAll checks passed in %d seconds.\n", int(time.Since(c.createdAt).Seconds()))
	return nil
}

// printOK prints a result that the demo has verified.
func printOK(format string, args ...any) { fmt.Printf("  ok  "+format+"\n", args...) }

// showAttack runs a dictionary attack against mx1 and checks that all hosts block the attackers.
func (s *scenario) showAttack(ctx context.Context) error {
	fmt.Printf("\n%d attackers start a dictionary attack on mx1.\n", len(attackers))

	if s.isLogOnly() {
		return s.showLoggedAttack(ctx)
	}

	fmt.Println("Until they are blocked, they compete with a legitimate sender for the mail server.")

	// Attack, and send legitimate mail, until all attackers are blocked.
	start := time.Now()
	attackCtx, stopAttack := context.WithCancel(ctx)
	defer stopAttack()
	attackDone := make(chan struct{})
	stopMail := make(chan struct{})
	mail := make(chan []time.Duration, 1)
	go func() {
		runDictionaryAttack(attackCtx, s.clientHost, attackers)
		close(attackDone)
	}()
	go func() { mail <- sendLegitimateMail(ctx, s.clientHost, stopMail) }()
	if err := s.waitForBlockState(ctx, wantBlocked, attackers...); err != nil {
		return err
	}
	took := time.Since(start)

	stopAttack()
	<-attackDone
	close(stopMail)
	times := <-mail

	if err := s.waitForAnsweredConnects(ctx, 0, attackers...); err != nil {
		return err
	}
	printOK("After %.1f seconds, every attacker is blocked on mx1, mx2 and mx3 and can no longer connect.",
		took.Seconds())
	fmt.Println(describeDeliveries("attack", times))
	return s.hosts[mx3].runCtl(ctx, 3, "list")
}

// showLoggedAttack is the variant of showAttack that only writes the attack to the log.
func (s *scenario) showLoggedAttack(ctx context.Context) error {
	start := time.Now()
	for _, a := range attackers {
		if err := s.hosts[mx1].writeSession(a, recipientsPerSession, replyUnknownUser); err != nil {
			return err
		}
	}

	if err := s.waitForBlockState(ctx, wantBlocked, attackers...); err != nil {
		return err
	}
	printOK("After %.1f seconds, all three nodes block every attacker (dry run).", time.Since(start).Seconds())
	return s.hosts[mx3].runCtl(ctx, 3, "list")
}

// showPacketFlood floods mx1 with SYNs from a blocked address, and checks that mail still arrives.
func (s *scenario) showPacketFlood(ctx context.Context) error {
	if s.isLogOnly() {
		return nil
	}

	const duration, packetsPerSecond = 3 * time.Second, 100_000
	source := attackers[len(attackers)-1]
	fmt.Printf("The blocked address %s floods mx1 with packets for %s.\n", source, hint.Duration(duration))
	before, err := s.hosts[mx1].droppedPackets(ctx)
	if err != nil {
		return err
	}

	floodCtx, cancel := context.WithTimeout(ctx, duration)
	defer cancel()
	mail := make(chan []time.Duration, 1)
	go func() { mail <- sendLegitimateMail(ctx, s.clientHost, floodCtx.Done()) }()
	sourcePrefix := netip.PrefixFrom(source, source.BitLen())
	sent, err := s.clientHost.SendSpoofedSYNs(floodCtx, sourcePrefix, smtpAddr(mx1), packetsPerSecond)
	if err != nil {
		return err
	}
	times := <-mail

	after, err := s.hosts[mx1].droppedPackets(ctx)
	if err != nil {
		return err
	}
	dropped := after - before
	if dropped == 0 { // a busy machine can lose most packets before the filter
		return fmt.Errorf("the filter dropped %d of %d packets", dropped, sent)
	}
	printOK("The filter counted %d dropped packets; the flood had %d.", dropped, sent)
	s.hosts[mx1].printFilterRate(source)
	fmt.Printf("%s\n\n", describeDeliveries("flood", times))
	return nil
}

// describeDeliveries returns the result line for the messages that were sent during an event. It begins with "ok" only
// if none was delayed. A delay does not fail the demo, because attackers occupy the MTA until they are blocked, and
// because the machine may be busy.
func describeDeliveries(event string, times []time.Duration) string {
	if len(times) == 0 { // the demo was interrupted or has timed out
		return fmt.Sprintf("      No legitimate mail was delivered during the %s.", event)
	}

	slowest := slices.Max(times)
	details := fmt.Sprintf("%s, maximum latency %d ms",
		hint.Count(len(times), "message", "messages"), slowest.Milliseconds())
	if slowest >= time.Second {
		return fmt.Sprintf("      Legitimate mail was delayed during the %s, but all of it arrived (%s).",
			event, details)
	}
	return fmt.Sprintf("  ok  Legitimate mail was delivered during the %s (%s).", event, details)
}

// showDNSBL demonstrates a block based on a DNSBL that is configured in the MTAs but not in mxshield.
func (s *scenario) showDNSBL(ctx context.Context) error {
	fmt.Printf("%s is listed on the DNSBL %s. The mail servers reject it, but it keeps reconnecting.\n",
		listedAddr, dnsblZone)

	// Trigger a rejection on every host, because each agent only uses the DNSBLs of its own MTA.
	for i := range s.hosts {
		if err := waitUntil(ctx, func() error { return s.triggerDNSBLReject(ctx, i) }); err != nil {
			return err
		}
	}

	// Wait until the agent has health-checked the DNSBL, because it ignores the DNSBL's results until then.
	err := waitUntil(ctx, func() error {
		status, err := s.hosts[mx1].status(ctx)
		if err != nil {
			return err
		}
		isHealthy := func(list control.DNSList) bool { return list.IPv4 == "ok" }
		if status.DNS == nil || !slices.ContainsFunc(status.DNS.Lists, isHealthy) {
			return fmt.Errorf("mx1 has not finished testing the DNSBL %s", dnsblZone)
		}
		return nil
	})
	if err != nil {
		return err
	}

	// Now a rejection by mx1 leads to a block.
	err = waitUntil(ctx, func() error {
		err := s.hosts[mx1].checkBlocked(ctx, wantBlocked, []netip.Addr{listedAddr})
		if err != nil {
			_ = s.triggerDNSBLReject(ctx, mx1) // retry, because the DNSBL may respond too late on a busy machine
		}
		return err
	})
	if err != nil {
		return err
	}

	if err := s.waitForBlockState(ctx, wantBlocked, listedAddr); err != nil {
		return err
	}
	printOK("All three nodes now block it. mxshield detected the DNSBL without any configuration.")
	return s.hosts[mx3].runCtl(ctx, 1, "why", listedAddr.String())
}

// triggerDNSBLReject makes listedAddr try to send mail to host i, which rejects it.
func (s *scenario) triggerDNSBLReject(ctx context.Context, i int) error {
	if s.hosts[i].simulatesRejections {
		return s.hosts[i].writeSession(listedAddr, 1, replyDNSBLListed)
	}

	opts := lab.DictionaryOptions{Recipients: 1, Rcpt: []string{"<user1@example.org>"}}
	result := lab.RunDictionaryAttack(ctx, s.clientHost, listedAddr, smtpAddr(i), opts)
	if result.Rejected == 0 {
		return fmt.Errorf("%s did not reject %s: %s", s.hosts[i].name, listedAddr, result.Last)
	}
	return nil
}

// showUnblock unblocks one attacker and checks that all hosts accept it again.
func (s *scenario) showUnblock(ctx context.Context) error {
	client := attackers[0]
	fmt.Printf("A user at %s reports a false positive, so you unblock that IP address on mx3.\n", client)

	if err := s.hosts[mx3].runCtl(ctx, 1, "unblock", client.String()); err != nil {
		return err
	}

	stateErr := s.waitForBlockState(ctx, wantUnblocked, client)
	connectErr := s.waitForAnsweredConnects(ctx, len(s.hosts), client)
	if err := errors.Join(stateErr, connectErr); err != nil {
		return err
	}
	printOK("The IP address is unblocked on all three nodes.")
	return nil
}

// showAgentCrash kills an agent and checks that its blocks stay in force.
func (s *scenario) showAgentCrash(ctx context.Context) error {
	if s.isLogOnly() {
		return nil
	}

	fmt.Println("\nThe agent on mx1 is killed with SIGKILL to simulate a crash.")
	stopAgents(syscall.SIGKILL, s.hosts[mx1])
	if err := s.waitForAnsweredConnects(ctx, 0, attackers[1:]...); err != nil { // showUnblock has unblocked the first
		return err
	}
	printOK("The eBPF filter keeps dropping packets from the remaining attackers.")
	return nil
}

// waitForAnsweredConnects repeatedly connects from each source to each host until the number of attempts that get a
// response equals want. It does nothing in log-only mode.
func (s *scenario) waitForAnsweredConnects(ctx context.Context, want int, sources ...netip.Addr) error {
	if s.isLogOnly() {
		return nil
	}
	return waitUntil(ctx, func() error {
		answered := countAnsweredConnects(ctx, s.clientHost, sources)
		if answered != want {
			attempts := len(sources) * len(s.hosts)
			return fmt.Errorf("%d of %d connection attempts got a response, want %d", answered, attempts, want)
		}
		return nil
	})
}
