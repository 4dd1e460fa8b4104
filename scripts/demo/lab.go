//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/features"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/scripts/lab"
)

// This file has the parts of the demo that need root: the network namespaces (package lab), the mail servers in them,
// and the attackers and legitimate clients that connect to those servers.

// newLab creates network namespaces for the mail hosts and their clients. It fails if the process lacks the privileges
// to create namespaces or to load BPF programs.
func newLab() (l *lab.Lab, topology *lab.Topology, err error) {
	if err := features.HaveProgramType(ebpf.XDP); err != nil {
		return nil, nil, err
	}
	l, err = lab.New()
	if err != nil {
		return nil, nil, err
	}

	topology, err = setUpLab(l)
	if err != nil {
		return nil, nil, errors.Join(fmt.Errorf("cannot create network namespaces: %w", err), l.Close())
	}
	return l, topology, nil
}

// setUpLab creates the hosts, and mounts a private bpffs, so that the agents pin nothing in the machine's own.
func setUpLab(l *lab.Lab) (*lab.Topology, error) {
	bpf := filepath.Join(l.Dir(), "bpf")
	if err := os.Mkdir(bpf, 0o700); err != nil {
		return nil, err
	}
	if err := unix.Mount("bpf", bpf, "bpf", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, "mode=0700"); err != nil {
		return nil, err
	}
	return l.Cluster(len(hostNames))
}

// startServers starts a DNS server for the demo's DNSBL, and an MTA on each mail host. The MTA is Postfix if it can run
// here, and otherwise a minimal SMTP server that does not query DNSBLs.
func startServers(ctx context.Context, l *lab.Lab, topology *lab.Topology) ([]*mailHost, error) {
	root, rootErr := lab.PostfixRoot(ctx, lab.CacheDir(), func(s string) { fmt.Println("Postfix:", s) })
	startPostfix := func(host *lab.Host, dir string, opts lab.Options) (lab.MTA, error) {
		if rootErr != nil {
			return nil, rootErr
		}
		return lab.StartPostfix(ctx, host, root, dir, opts)
	}

	dnsConn, err := topology.Net.ListenPacket(ctx, netip.AddrPortFrom(lab.Router4, 53).String())
	if err != nil {
		return nil, err
	}
	serveDNS(dnsConn)

	var explainOnce sync.Once
	startMTA := func(h *mailHost, host *lab.Host) (lab.MTA, error) {
		opts := lab.Options{
			Hostname: h.name + ".example.org",
			Resolver: lab.Router4.String(),
			Main: map[string]string{
				"smtpd_recipient_restrictions": "reject_unlisted_recipient, reject_rbl_client " + dnsblZone,
			},
		}
		postfix, err := startPostfix(host, h.filePath("mta"), opts)
		if err == nil {
			return postfix, nil
		}

		explainOnce.Do(func() {
			reason, _, _ := strings.Cut(err.Error(), "\n")
			fmt.Printf("Postfix cannot run here, so the hosts use a minimal built-in SMTP server (%s).\n", reason)
		})
		h.simulatesRejections = true
		return lab.StartFallback(ctx, host, h.filePath("small"), opts)
	}

	hosts := make([]*mailHost, len(hostNames))
	errs := make([]error, len(hostNames))
	var wg sync.WaitGroup
	for i, name := range hostNames {
		h, err := newMailHost(l.Dir(), name)
		if err != nil {
			return nil, err
		}
		h.command = topology.MX[i].Command
		h.clusterAddr = lab.MXAddr4(i).String()
		h.config = fmt.Sprintf("dns: {resolvers: [%s]}\n", lab.Router4)
		hosts[i] = h

		wg.Go(func() {
			mta, err := startMTA(h, topology.MX[i])
			if err != nil {
				errs[i] = err
				return
			}
			h.mtaName = mta.Name()
			h.logPath = mta.LogPath()
			h.searchPath = mta.Bin() + ":" + os.Getenv("PATH")
		})
	}
	wg.Wait()
	return hosts, errors.Join(errs...)
}

// smtpAddr returns port 25 of the mail host with the given index.
func smtpAddr(host int) netip.AddrPort { return netip.AddrPortFrom(lab.MXAddr4(host), 25) }

// countAnsweredConnects connects from each client to each mail host and returns how many attempts got a response.
func countAnsweredConnects(ctx context.Context, clientHost *lab.Host, clients []netip.Addr) int {
	var answered atomic.Int64
	var wg sync.WaitGroup
	for _, a := range clients {
		for i := range hostNames {
			wg.Go(func() {
				if !lab.ConnectTimesOut(ctx, clientHost, a, smtpAddr(i), time.Second) {
					answered.Add(1)
				}
			})
		}
	}

	wg.Wait()
	return int(answered.Load())
}

// recipientsPerSession is how many recipients an attacker guesses in one session, which is enough for a block. If a
// block took two sessions, the flood protection might drop the second connection, and the attacker would stay unblocked
// until the flood ended.
const recipientsPerSession = 20

// runDictionaryAttack makes the attackers guess recipients at the host mx1 until ctx ends, even after timeouts.
func runDictionaryAttack(ctx context.Context, clientHost *lab.Host, attackers []netip.Addr) {
	var names []string
	for i := range recipientsPerSession {
		names = append(names, fmt.Sprintf("<guess%d@example.org>", i))
	}

	// The lab sends an element of Rcpt verbatim, so joining the guesses into one element pipelines them.
	opts := lab.DictionaryOptions{
		Talk:       lab.Talk{Connect: 4 * time.Second, Reply: 20 * time.Second, Persist: true},
		Recipients: 1e6, // more than the demo has time for
		PerSession: 1,
		Rcpt:       []string{strings.Join(names, "\r\nRCPT TO:")},
		Pause:      100 * time.Millisecond,
	}

	lab.RunClients(ctx, attackers, len(attackers), func(ctx context.Context, a netip.Addr) lab.Result {
		return lab.RunDictionaryAttack(ctx, clientHost, a, smtpAddr(mx1), opts)
	})
}

// sendLegitimateMail sends messages to mx1 one at a time until stop is closed, and returns how long each took. Like an
// MTA, it retries each message until it is accepted.
func sendLegitimateMail(ctx context.Context, clientHost *lab.Host, stop <-chan struct{}) (took []time.Duration) {
	for {
		start := time.Now()
		for {
			result := lab.SendLegitimateMail(ctx, clientHost, lab.Legitimate4, smtpAddr(mx1), lab.LegitimateOptions{})
			if result.Accepted > 0 {
				break
			}
			if ctx.Err() != nil {
				return took
			}
		}
		took = append(took, time.Since(start))

		select {
		case <-stop:
			return took
		case <-time.After(50 * time.Millisecond):
		}
	}
}
