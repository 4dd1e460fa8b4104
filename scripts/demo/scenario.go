//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/scripts/lab"
)

// This file has the steps of the demo, each of which prints what happens and verifies the result. Three mail hosts run
// the mxshield agent and share their blocks. The attacks go to mx1, and the commands are run on mx3.
//
// Without the privileges for network namespaces, the demo runs in log-only mode: there are no mail servers and no
// connections, the demo writes the mail logs itself, and the steps that need real packets are skipped.

// These are the indexes of the hosts that have a part in the demo.
const (
	mx1 = 0
	mx3 = 2
)

// These are the states for which waitForBlockState waits.
const (
	wantBlocked   = true
	wantUnblocked = false
)

// demoTimeout limits the whole scenario. Only a very busy machine needs this long.
const demoTimeout = 3 * time.Minute

var attackers = lab.Sources(lab.Attack4, 100)

// scenario holds the state of a running demo.
type scenario struct {
	hosts      []*mailHost
	clientHost *lab.Host // network namespace of all clients; nil in log-only mode
	labErr     error     // reason for log-only mode, or nil
}

func (s *scenario) isLogOnly() bool { return s.clientHost == nil }

// runDemo creates the mail hosts, runs the scenario and cleans up.
func runDemo(ctx context.Context) (err error) {
	start := time.Now()
	l, topology, labErr := newLab()
	if labErr != nil {
		return runLogOnlyDemo(ctx, start, labErr)
	}
	defer func() { err = errors.Join(err, l.Close()) }()

	hosts, err := startServers(ctx, l, topology)
	if err != nil {
		return err
	}
	s := &scenario{hosts: hosts, clientHost: topology.Net}
	return s.run(ctx, start)
}

// runLogOnlyDemo is the variant of runDemo without a lab. labErr is the reason why there is none.
func runLogOnlyDemo(ctx context.Context, start time.Time, labErr error) error {
	dir, err := os.MkdirTemp("", "mxshield-demo-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	hosts, err := newLogOnlyHosts(dir)
	if err != nil {
		return err
	}
	s := &scenario{hosts: hosts, labErr: labErr}
	return s.run(ctx, start)
}

// run starts the agents, shows each part of the demo, and stops the agents. start is the time when the demo began.
func (s *scenario) run(ctx context.Context, start time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, demoTimeout)
	defer cancel()
	defer stopAgents(syscall.SIGTERM, s.hosts...)
	if err := s.startAgents(ctx); err != nil {
		return err
	}

	parts := []func(context.Context) error{
		s.printIntro, s.showAttack, s.showPacketFlood, s.showDNSBL, s.showUnblock, s.showAgentCrash,
	}
	for _, part := range parts {
		if err := part(ctx); err != nil {
			return err
		}
	}

	fmt.Printf("\nAll checks passed in %d seconds.\n", int(time.Since(start).Seconds()))
	return nil
}

// startAgents starts the agents with native XDP, which they would choose on a NIC but avoid on a veth. If the kernel
// does not allow that, the agents choose the attach mode.
func (s *scenario) startAgents(ctx context.Context) error {
	if !s.isLogOnly() {
		if err := startAgents(ctx, s.hosts, "native"); err == nil {
			return nil
		}
	}

	// Stop any agents that the first attempt has left running.
	stopAgents(syscall.SIGTERM, s.hosts...)
	return startAgents(ctx, s.hosts, "auto")
}

// printOK prints a result that the demo has verified.
func printOK(format string, args ...any) { fmt.Printf("  ok  "+format+"\n", args...) }

// printIntro says in which mode the demo runs.
func (s *scenario) printIntro(ctx context.Context) error {
	const dryRunIntro = "This demo runs a cluster of three mxshield agents (mx1, mx2, mx3) " +
		"in dry-run mode on synthetic logs"

	switch {
	case !s.isLogOnly():
		status, err := s.hosts[mx1].status(ctx)
		if err != nil || len(status.Interfaces) == 0 {
			return errors.Join(errors.New("the eBPF filter is not attached to any interface"), err)
		}
		mode := strings.Replace(status.Interfaces[0].Mode, "native", "native XDP", 1)
		fmt.Println("This demo runs a cluster of three mail servers (mx1, mx2, mx3) in private network namespaces.")
		fmt.Printf("Each runs %s and mxshield, with the eBPF filter attached via %s.\n", s.hosts[mx1].mtaName, mode)
	case os.Getuid() != 0:
		fmt.Println(dryRunIntro + ".")
		fmt.Println("To run it with real mail servers and packet drops, use: sudo make demo")
	default:
		fmt.Println(dryRunIntro + ",")
		fmt.Printf("because the eBPF filter cannot be used here (%v).\n", s.labErr)
		fmt.Println("To see real packet drops, run it as root outside a container, or in a privileged container.")
	}
	return nil
}

// showAttack runs a dictionary attack against mx1 and checks that all hosts block the attackers.
func (s *scenario) showAttack(ctx context.Context) error {
	fmt.Printf("\n%d attackers start a dictionary attack on mx1.\n", len(attackers))

	if s.isLogOnly() {
		return s.showLoggedAttack(ctx)
	}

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
	printOK("Legitimate mail was delivered during the attack (%s).", describeDeliveries(times))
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
	if sent > 0 && dropped == 0 { // a busy machine can lose most packets before the filter
		return fmt.Errorf("the filter dropped %d of %d packets", dropped, sent)
	}
	printOK("The filter counted %d dropped packets; the flood had %d.", dropped, sent)
	s.hosts[mx1].printFilterRate(source)
	printOK("Legitimate mail was delivered during the flood (%s).\n", describeDeliveries(times))
	return nil
}

// describeDeliveries returns the number of messages and their median latency.
func describeDeliveries(times []time.Duration) string {
	slices.Sort(times)
	median := times[len(times)/2]
	return fmt.Sprintf("%s, median latency %d ms", hint.Count(len(times), "message", "messages"), median.Milliseconds())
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

// waitForBlockState waits until all hosts block the sources or, if blocked is false, until none does.
func (s *scenario) waitForBlockState(ctx context.Context, blocked bool, sources ...netip.Addr) error {
	return waitUntil(ctx, func() error {
		for _, h := range s.hosts {
			if err := h.checkBlocked(ctx, blocked, sources); err != nil {
				return err
			}
		}
		return nil
	})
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
