//go:build linux

package delivery

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/internal/harness"
	"github.com/mxshield/mxshield/scripts/lab"
)

// policyAddr is the address of the service that greylists and acts as the slow filter.
const policyAddr = "127.0.0.1:10023"

// eximReceiver takes the hosts that are offered CHUNKING, and policyAddr.
const eximReceiver = `host_lookup = *
chunking_advertise_hosts = %s
acl_smtp_data = acl_check_data
begin acl
acl_check_rcpt:
  require verify = recipient
  defer message = Greylisted, try again later
        condition = ${if match{${readsocket{inet:%s}{recipient=$local_part@$domain\n\n}{1m}}}{DEFER}}
  accept
acl_check_data:
  accept set acl_m0 = ${readsocket{inet:%[2]s}{protocol_state=END-OF-MESSAGE\n\n}{5m}}
`

func (s Situation) receiverOptions(i int) lab.Options {
	options := lab.Options{Hostname: mxName(i), TLS: s.TLS, Postscreen: s.Postscreen}
	if s.Receiver == Exim {
		chunkingHosts := ""
		if s.BDAT {
			chunkingHosts = "*"
		}
		options.Extra = fmt.Sprintf(eximReceiver, chunkingHosts, policyAddr)
		return options
	}

	options.Main = maps.Clone(harness.StockPostfixSettings)
	options.Main["smtpd_recipient_restrictions"] = "check_policy_service inet:" + policyAddr
	options.Main["smtpd_end_of_data_restrictions"] = "check_policy_service inet:" + policyAddr
	if !s.BDAT {
		options.Main["smtpd_discard_ehlo_keywords"] = "chunking, silent-discard"
	}
	if s.DeferStale {
		options.Main["unknown_virtual_mailbox_reject_code"] = "450"
	}
	return options
}

// startMX starts the policy service, the mail server and, if the job has one, the agent of MX host i.
func (r *rig) startMX(ctx context.Context, i int, clusterKey string) error {
	host := r.topology.MX[i]
	if err := r.servePolicy(ctx, host); err != nil {
		return err
	}
	receiver, err := r.startServer(ctx, host, r.Receiver, r.receiverOptions(i), nil)
	if err != nil || r.AgentPath == "" {
		return err
	}

	agent := &harness.Agent{Path: r.AgentPath, Host: host, Dir: r.path(host.Name(), "agent"), ServerBin: receiver.Bin()}
	r.agents = append(r.agents, agent)
	r.logs[host.Name()+"-agent.log"] = agent.LogPath()

	config := ""
	keyPath := filepath.Join(agent.Dir, "cluster.key")
	if r.TwoMX {
		config = fmt.Sprintf("cluster: {name: %s, peers: [%s], key_file: %s}\n", host.Name(), lab.MXAddr4(1-i), keyPath)
	}
	err = errors.Join(
		agent.Configure(receiver.LogPath(), lab.Router4.String(), config),
		os.WriteFile(keyPath, []byte(clusterKey), 0o600),
		os.WriteFile(receiver.LogPath(), []byte(r.history(time.Now())), 0o644),
	)
	if err != nil {
		return err
	}

	return agent.Start(ctx, func(s control.Status) error {
		if len(s.Interfaces) == 0 {
			return errors.New("its filter is not attached")
		}
		if i > 0 && (s.Cluster == nil || s.Cluster.Alive == 0) {
			return errors.New("it has no peer")
		}
		return harness.VerifyLogRead(s)
	})
}

// history returns a mail log of nine days, so that the rules for a new installation do not apply.
func (s Situation) history(now time.Time) string {
	layout := time.Stamp
	format := `%[1]s mx postfix/smtpd[1]: 4F0000000%[2]d: client=unknown[%[3]s]
%[1]s mx postfix/qmgr[1]: 4F0000000%[2]d: from=<a@example.net>, size=900, nrcpt=1 (queue active)
%[1]s mx postfix/virtual[1]: 4F0000000%[2]d: to=<user4%[2]d@example.org>, relay=virtual, dsn=2.0.0, status=sent (delivered)
`
	if s.Receiver == Exim {
		layout = time.DateTime
		format = `%[1]s 1tAAAA-000001-0%[2]d <= a@example.net H=(mail.example.net) [%[3]s] P=esmtp S=900
%[1]s 1tAAAA-000001-0%[2]d => user4%[2]d <user4%[2]d@example.org> R=local T=mailbox
`
	}

	var log strings.Builder
	for age := 9; age > 0; age-- {
		client := lab.Legitimate4
		if s.Known && age == 7 {
			client = s.senderAddr()
		}
		fmt.Fprintf(&log, format, now.AddDate(0, 0, -age).Format(layout), age, client)
	}
	return log.String()
}

// servePolicy serves Postfix's policy delegation protocol on an MX host, until ctx ends.
func (r *rig) servePolicy(ctx context.Context, host *lab.Host) error {
	listener, err := host.Listen(ctx, policyAddr)
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { listener.Close() })

	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go r.answerPolicyRequests(conn)
		}
	}()
	return nil
}

func (r *rig) answerPolicyRequests(conn net.Conn) {
	defer conn.Close()

	request := map[string]string{}
	for lines := bufio.NewScanner(conn); lines.Scan(); {
		name, value, isAttribute := strings.Cut(lines.Text(), "=")
		if isAttribute {
			request[name] = value
			continue
		}

		action := "DUNNO"
		if request["protocol_state"] == "END-OF-MESSAGE" {
			time.Sleep(r.Filter)
		} else if r.isGreylisted(request["recipient"]) {
			action = "DEFER_IF_PERMIT Greylisted, try again later"
		}
		fmt.Fprintf(conn, "action=%s\n\n", action)
	}
}

// isGreylisted reports whether Postgrey's default delay has yet to pass since the first attempt for a valid recipient.
func (r *rig) isGreylisted(recipient string) bool {
	first, _ := r.firstAttempts.LoadOrStore(recipient, time.Now())
	return r.Greylisting && isValid(recipient) && time.Since(first.(time.Time)) < r.scaled(5*time.Minute)
}

// tryUnknownRecipients tries n unknown recipients in one connection. A second connection could start a trial.
func tryUnknownRecipients(ctx context.Context, from *lab.Host, source netip.Addr, to netip.AddrPort, n int) {
	commands := []string{"EHLO " + senderName, "MAIL FROM:<earlier@example.net>"}
	for _, address := range addresses("unknown", n) {
		commands = append(commands, "RCPT TO:<"+address+">")
	}
	timeouts := lab.Talk{Connect: harness.SetupTimeout, Reply: harness.SetupTimeout}
	lab.SendCommands(ctx, from, source, to, timeouts, append(commands, "QUIT"))
}
