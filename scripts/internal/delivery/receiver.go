//go:build linux

package delivery

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/internal/harness"
	"github.com/mxshield/mxshield/scripts/lab"
)

// This file starts the receiving side of a delivery test. Each MX host runs Postfix or Exim, a policy service that
// greylists and imitates a slow content filter, and optionally the mxshield agent.

// eximReceiver is the format of the extra configuration of a receiving Exim, which asks the policy service about each
// recipient. Its arguments are the hosts that are offered CHUNKING, and harness.PolicyAddr.
const eximReceiver = `host_lookup = *
chunking_advertise_hosts = %s
` + harness.EximFilter + `
acl_check_rcpt:
  require verify = recipient
  defer message = Greylisted, try again later
        condition = ${if match{${readsocket{inet:%s}{recipient=$local_part@$domain\n\n}{1m}}}{DEFER}}
  accept
`

// receiverOptions returns the configuration of the mail server on MX host i.
func (s Situation) receiverOptions(i int) lab.Options {
	options := lab.Options{Hostname: mxName(i), TLS: s.TLS, Postscreen: s.Postscreen}
	if s.IsBusy() {
		options.Recipients = s.Backlog.Accounts()
	}
	if s.Receiver == Exim {
		chunkingHosts := ""
		if s.BDAT {
			chunkingHosts = "*"
		}
		options.Extra = fmt.Sprintf(eximReceiver, chunkingHosts, harness.PolicyAddr)
		return options
	}

	options.Main = maps.Clone(harness.StockPostfixSettings)
	options.Main["smtpd_recipient_restrictions"] = harness.PostfixPolicyCheck
	options.Main["smtpd_end_of_data_restrictions"] = harness.PostfixPolicyCheck
	if !s.BDAT {
		options.Main["smtpd_discard_ehlo_keywords"] = "chunking, silent-discard"
	}
	if s.ProcessLimit > 0 {
		// The default limit also sizes the accept queue. If that overflows, a sender can wait five minutes for a
		// greeting, also without mxshield. So only port 25, the first service, gets the low limit.
		options.ProcessLimit = s.Backlog.Messages()
		options.Edit = func(files map[string]string) {
			limited := fmt.Sprint(s.ProcessLimit, " smtpd")
			files["conf/master.cf"] = strings.Replace(files["conf/master.cf"], "-  smtpd", limited, 1)
		}
	}
	if s.HasStream() {
		options.Recipients = 1 + s.Stream.Good
		options.Main["header_checks"] = "regexp:/etc/postfix/header_checks"
		options.Edit = func(files map[string]string) {
			files["conf/header_checks"] = "/^To: " + spamRecipient + "/ REJECT Spam message rejected\n"
		}
	}
	if s.Stream.Guesser {
		options.Mailboxes = true
		options.Syslog = "iso" // one log for Postfix and Dovecot
	}
	if s.DeferStale {
		options.Main["unknown_virtual_mailbox_reject_code"] = "450"
		options.Main["smtpd_relay_restrictions"] = "permit_mynetworks, defer_unauth_destination"
	}
	return options
}

// startMX starts the policy service, the mail server and, if the job has one, the agent of MX host i.
func (r *rig) startMX(ctx context.Context, i int, clusterKey string) error {
	host := r.topology.MX[i]
	policy := harness.Policy{Filter: r.Filter, IsGreylisted: r.applyGreylisting}
	if err := policy.Serve(ctx, host); err != nil {
		return err
	}
	receiver, err := r.startServer(ctx, host, r.Receiver, r.receiverOptions(i), nil)
	if err != nil {
		return err
	}
	if r.AgentPath == "" {
		return nil
	}

	agent := &harness.Agent{Path: r.AgentPath, Host: host, Dir: r.path(host.Name(), "agent"), ServerBin: receiver.Bin()}
	r.agents = append(r.agents, agent)
	r.logs[host.Name()+"-agent.log"] = agent.LogPath()

	config := ""
	keyPath := filepath.Join(agent.Dir, "cluster.key")
	if r.TwoMX {
		otherMX := lab.MXAddr4(1 - i)
		config = fmt.Sprintf("cluster: {name: %s, peers: [%s], key_file: %s}\n", host.Name(), otherMX, keyPath)
	}
	if err := agent.Configure(receiver.LogPath(), lab.Router4.String(), config); err != nil {
		return err
	}
	if err := os.WriteFile(keyPath, []byte(clusterKey), 0o600); err != nil {
		return err
	}
	history := r.history(time.Now())
	if err := os.WriteFile(receiver.LogPath(), []byte(history), 0o644); err != nil {
		return err
	}

	return agent.Start(ctx, func(s control.Status) error {
		if len(s.Interfaces) == 0 {
			return errors.New("its filter is not attached")
		}
		hasPeer := s.Cluster != nil && s.Cluster.Alive != 0
		if i > 0 && !hasPeer {
			return errors.New("it has no peer")
		}
		return harness.VerifyLogRead(s)
	})
}

// history returns a mail log with one message on each of the last nine days, so that the agent's rules for a new
// installation do not apply. If the sender is to be known, the message of a week ago is from its address.
func (s Situation) history(now time.Time) string {
	var log strings.Builder
	for age := 9; age > 0; age-- {
		client := lab.Legitimate4
		if (s.Known && age == 7) || (s.Regular && age == 6) {
			client = s.senderAddr()
		}
		date := now.AddDate(0, 0, -age)
		log.WriteString(harness.LoggedMessage(RootKinds[s.Receiver], date, age, client))
	}

	// Without recent mail from another client, a stream would exempt its source as a major sender.
	for n := range 10 * s.Stream.Good {
		log.WriteString(harness.LoggedMessage(lab.KindPostfix, now.Add(-time.Hour), 10+n, lab.Legitimate4))
	}
	return log.String()
}

// applyGreylisting notes a delivery attempt, and reports whether it must be deferred. The first attempt for a valid
// recipient starts Postgrey's default delay of five minutes, which is scaled like the retries.
func (r *rig) applyGreylisting(recipient string) bool {
	first, _ := r.firstAttempts.LoadOrStore(recipient, time.Now())
	waited := time.Since(first.(time.Time))
	return r.Greylisting && isValid(recipient) && waited < r.scaled(5*time.Minute)
}

// tryUnknownRecipients tries n unknown recipients. It uses only one connection, because once the client is blocked, the
// agent could admit a second one as a trial.
func tryUnknownRecipients(ctx context.Context, from *lab.Host, source netip.Addr, to netip.AddrPort, n int) {
	commands := []string{"EHLO " + senderName, "MAIL FROM:<earlier@example.net>"}
	for _, address := range addresses("unknown", n) {
		commands = append(commands, "RCPT TO:<"+address+">")
	}
	timeouts := lab.Talk{Connect: harness.SetupTimeout, Reply: harness.SetupTimeout}
	lab.SendCommands(ctx, from, source, to, timeouts, append(commands, "QUIT"))
}
