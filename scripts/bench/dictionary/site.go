//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"sync"
	"time"

	"github.com/mxshield/mxshield/gossip"
	"github.com/mxshield/mxshield/scripts/internal/harness"
	"github.com/mxshield/mxshield/scripts/lab"
)

const (
	mxCount = 2

	// replyTimeout replaces SMTP's timeouts of minutes, with which a connection that a block has interrupted would wait
	// for scaled days. It is not scaled fully, because the servers run no faster.
	replyTimeout = 10 * time.Second
)

// A job is the run of one defense.
type job struct {
	Defense   string
	AgentPath string
	LogDir    string // empty if the logs are discarded
}

// A site holds the running parts of a job. All clients and the DNS server are on the router, Topology.Net.
type site struct {
	job
	*lab.Topology
	dir     string
	servers []*lab.Postfix // the list server, and then the MX hosts
	agents  []*harness.Agent
	logs    map[string]string // paths, by their names in LogDir

	historySizes map[string]int // bytes of history at the start of each log, by path
}

// runJob runs in the isolated process, whose end removes the lab.
func runJob(ctx context.Context, j job) (_ *result, err error) {
	l, err := lab.New()
	if err != nil {
		return nil, err
	}
	topology, err := l.Cluster(mxCount)
	if err != nil {
		return nil, err
	}

	s := &site{job: j, Topology: topology, dir: l.Dir(), logs: map[string]string{}, historySizes: map[string]int{}}
	defer func() { err = errors.Join(err, harness.SaveLogs(j.LogDir, s.logs)) }()
	if err := s.start(ctx); err != nil {
		return nil, err
	}
	return s.measure(ctx)
}

func (s *site) path(host *lab.Host, name string) string {
	return filepath.Join(s.dir, host.Name(), name)
}

func mxName(i int) string { return fmt.Sprintf("mx%d.example.org", i+1) }

// The site's DNSBL has its test entry and listedBot.
const (
	dnsbl        = "bl.example.net"
	dnsblRecords = "2.0.0.127." + dnsbl + " A 127.0.0.2\n1.60.18.198." + dnsbl + " A 127.0.0.2\n"
)

// zone returns the DNS records. Every legitimate host has a verified name, and so has an attacker with a domain.
func zone() string {
	records := dnsblRecords + harness.VerifiedName(listAddr, listName)
	for i := range mxCount {
		records += fmt.Sprintf("example.org MX %d %s\n", 10*(i+1), mxName(i))
		records += harness.VerifiedName(lab.MXAddr4(i), mxName(i))
	}
	for i, addr := range ordinarySenders {
		records += harness.VerifiedName(addr, "mail."+ordinaryDomain(i))
	}
	for _, a := range attackers {
		if a.isNamed() {
			records += harness.VerifiedName(a.addr, a.hostname())
		}
	}
	return records
}

// start starts the DNS server, the mail servers and the defense.
func (s *site) start(ctx context.Context) error {
	if err := s.Net.AddLocalRoute(ordinaryPrefix); err != nil {
		return err
	}
	if err := harness.ServeZone(ctx, s.Net, zone()); err != nil {
		return err
	}
	if _, err := s.startPostfix(ctx, s.Net, listServerOptions(), "list.log"); err != nil {
		return err
	}

	settings := maps.Clone(harness.StockPostfixSettings)
	settings["smtpd_timeout"] = replyTimeout.String()
	settings["smtpd_client_restrictions"] = "reject_rbl_client " + dnsbl
	clusterKey := gossip.NewKey()
	for i, host := range s.MX {
		options := lab.Options{Hostname: mxName(i), Recipients: accountCount, Main: settings}
		postfix, err := s.startPostfix(ctx, host, options, host.Name()+"-mail.log")
		if err != nil {
			return err
		}

		switch s.Defense {
		case fail2banStock:
			err = s.startFail2ban(ctx, host, postfix, stockBanTime)
		case fail2banLong:
			err = s.startFail2ban(ctx, host, postfix, longBanTime)
		case mxshield, mxshieldLate:
			err = s.addAgent(i, postfix, clusterKey)
		}
		if err != nil {
			return err
		}
	}
	return s.startAgents(ctx)
}

func (s *site) startPostfix(ctx context.Context, host *lab.Host, o lab.Options, logName string) (*lab.Postfix, error) {
	root, err := lab.Root(ctx, lab.CacheDir(), lab.KindPostfix, nil)
	if err != nil {
		return nil, err
	}

	o.Resolver = lab.Router4.String()
	postfix, err := lab.StartPostfix(ctx, host, root, s.path(host, "mta"), o)
	if err != nil {
		return nil, err
	}
	s.servers = append(s.servers, postfix)
	s.logs[logName] = postfix.LogPath()
	return postfix, nil
}

// measure runs all clients, and counts what has become of their mail.
func (s *site) measure(ctx context.Context) (*result, error) {
	r := &result{Defense: s.Defense}

	var clients sync.WaitGroup
	var mailingErr error
	for i, a := range attackers {
		clients.Go(func() { r.Attacks[i].LastConnection = a.attack(ctx, s.Net) })
	}
	clients.Go(func() { sendBatches(ctx, s.Net) })
	clients.Go(func() { sendFromListedBot(ctx, s.Net) })
	clients.Go(func() { sendOrdinaryMail(ctx, s.Net) })
	clients.Go(func() { mailingErr = sendMailing(ctx, s.Net) })

	harness.Sleep(ctx, restartTime)
	if err := s.restartAgents(ctx); err != nil {
		return nil, err
	}
	clients.Wait()
	if mailingErr != nil {
		return nil, mailingErr
	}

	if err := awaitEmptyQueues(ctx, s.servers); err != nil {
		return nil, err
	}
	// This fails if an agent has crashed, in which case its filter would have kept the attackers out too.
	if err := s.stopAgents(); err != nil {
		return nil, err
	}

	const guessPattern = `reject: RCPT from \S+\[%s\].* User unknown`
	for i, a := range attackers {
		r.Attacks[i].Guesses = s.countLogged("mail", guessPattern, a.addr)
		r.Attacks[i].Spam, _ = s.countMail(a.victims)
	}
	for _, addr := range batchAddrs {
		r.BatchGuesses += s.countLogged("mail", guessPattern, addr)
	}
	r.DNSBLHits = s.countLogged("mail", `reject: RCPT from \S+\[%s\].* blocked using`, listedBot)
	r.ListBlocks = s.countLogged("defense", blockPattern, listAddr)
	_, r.ListLost = s.countMail(subscribers)
	_, r.OrdinaryLost = s.countMail(ordinaryRecipients)
	return r, nil
}

// awaitEmptyQueues waits until each server in turn has delivered or bounced all of its mail.
func awaitEmptyQueues(ctx context.Context, servers []*lab.Postfix) error {
	ctx, cancel := context.WithTimeout(ctx, queueDays*day)
	defer cancel()

	for _, server := range servers {
		for {
			queued, err := server.Run("postqueue", "-j")
			if err != nil {
				return err
			}
			if len(queued) == 0 {
				break
			}
			if ctx.Err() != nil {
				return fmt.Errorf("wait until the mail queues are empty: %w", ctx.Err())
			}
			harness.Sleep(ctx, 5*time.Second)
		}
	}
	return nil
}

// countLogged counts the matches of a pattern in the "mail" or "defense" logs of the MX hosts, without their history.
// In the pattern, %s stands for the client.
func (s *site) countLogged(kind, pattern string, client netip.Addr) (n int) {
	re := regexp.MustCompile(fmt.Sprintf(pattern, regexp.QuoteMeta(client.String())))
	for _, host := range s.MX {
		path := s.logs[host.Name()+"-"+kind+".log"]
		log, err := os.ReadFile(path)
		if err != nil {
			continue // a site without a defense has only the mail logs
		}

		newLines := log[s.historySizes[path]:]
		n += len(re.FindAllIndex(newLines, -1))
	}
	return n
}

// countMail returns the number of messages that the accounts have on all MX hosts, and how many accounts have none.
func (s *site) countMail(a accounts) (messages, empty int) {
	for i := range a.count {
		n := 0
		for _, host := range s.MX {
			n += len(harness.Mailbox(s.path(host, "mta"), a.address(i)))
		}

		messages += n
		if n == 0 {
			empty++
		}
	}
	return messages, empty
}
