package pipeline_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/parse/format"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

func TestStatusWarnsOfUnsuitableLogs(t *testing.T) {
	const unrelated = "cron[%d]: started"
	for _, tt := range []struct {
		name     string
		repeated string // message with a verb for its number
		last     string
		want     []string
	}{
		{"another program", unrelated, "", []string{"none is a mail server event"}},
		{"frozen messages", "exim[7]: 1aBcDe-%06d-2b Message is frozen", "", nil},
		{"one event", unrelated, connected, nil},
		{"mail of a script", unrelated, "php: mail() on [/var/www/form.php:3]: To: r@example.net -- Headers: ", nil},
		{
			"no login names",
			"postfix/smtpd[%d]: warning: unknown[" + clientIP + "]: SASL LOGIN authentication failed: UGFzc3dvcmQ6",
			"", []string{"failed logins are logged without a user name"},
		},
		{
			"no qmgr lines",
			"postfix/smtpd[7]: 4AB%03d: client=unknown[" + clientIP + "]\n" +
				"postfix/cleanup[6]: 4AB%03[1]d: message-id=<m@example.net>",
			connected, []string{"none counts as accepted"},
		},
		{
			"no DNSBL names",
			"postfix/postscreen[5]: DNSBL rank 3 for [" + clientIP + "]:4%03d\n" +
				"postfix/postscreen[5]: NOQUEUE: reject: RCPT from [" + clientIP + "]:4%03[1]d: 550 5.7.1 " +
				"Service unavailable; client [" + clientIP + "] blocked using DNSBL filters; " +
				"from=<s@example.net>, to=<r@example.org>, proto=ESMTP, helo=<h>",
			"", []string{"cannot tell which lists it uses"},
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			simulate(t, func(_ *testing.T, s *simulation) {
				var messages []string
				for i := range 500 {
					messages = append(messages, strings.Split(fmt.Sprintf(tt.repeated, i), "\n")...)
				}
				s.process(logText(0, append(messages, tt.last)...))

				s.SelfCheck.UpdateWarnings(time.Now())
				s.wantWarnings(tt.want...)
			})
		})
	}
}

func TestStatusWarnsOfChangedLogFormat(t *testing.T) {
	gateway, errs := maillog.ReadFormat("gateway", "read /var/log/gateway.log\n\n"+
		"auth_failure {time} login failed for {login} from {ip}\n\n"+
		"2026-03-02 10:00:00 login failed for bob from 192.0.2.1\n\t= auth_failure 192.0.2.1\n")
	if len(errs) > 0 {
		t.Fatalf("ReadFormat: %+v", errs[0])
	}

	simulate(t, func(_ *testing.T, s *simulation) {
		s.process(strings.Repeat("2026-03-02 10:00:00 login failed for bob from an unknown address\n", 100))
		s.wantWarnings("log format gateway: most lines match only the start")
	}, agenttest.Config(func(c *config.Config) {
		c.Logs.Formats = format.NewSet([]*format.Format{gateway})
		c.Logs.Inputs[0].MTA = maillog.Format
	}))
}

func TestStatusCountsEventsByMTA(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.process(logText(0, connected, connected,
			"dovecot: imap-login: Login: user=<anna>, method=PLAIN, rip="+otherIP+", lip=192.0.2.25, session=<a>"))

		status, _ := s.status()
		want := map[string]map[string]uint64{"postfix": {"connect": 2}, "dovecot": {"auth_success": 1}}
		wantEqual(t, "the events by MTA", status.EventsByMTA, want)
	})
}

func TestStatusShowsAgeOfBacklog(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.Inputs.All[0] = stubInput{id: "file:/log", state: stream.Reading}
		s.process(logText(time.Hour, connected))

		status := control.Status{Now: time.Now()}
		s.Inputs.AddStatus(&status, map[string]string{})
		wantEqual(t, "the lag in seconds", status.Inputs[0].LagSeconds, time.Hour.Seconds())
	})
}
