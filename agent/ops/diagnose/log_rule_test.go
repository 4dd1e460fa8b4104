package diagnose

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/logs/logsearch"
	"github.com/mxshield/mxshield/agent/ops/diagnose/pasted"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

func TestWeigh(t *testing.T) {
	type latest = logsearch.Latest
	server := netip.MustParseAddr("198.51.100.7") // the only host that the sender's DNS names
	unlisted := netip.MustParseAddr("2001:db8:7::1")
	message := func(source netip.Addr, kind maillog.Kind, hoursAgo int) *logsearch.Match {
		return &logsearch.Match{Source: source, Kind: kind, Time: now.Add(-time.Duration(hoursAgo) * time.Hour)}
	}

	var (
		accepted    = message(server, maillog.Delivered, 2)
		oldAccepted = message(server, maillog.Delivered, 50)
		newAccepted = message(server, maillog.Delivered, 1)
		typo        = message(server, maillog.UnknownRecipient, 2)
		oldTypo     = message(server, maillog.UnknownRecipient, 50)
		newTypo     = message(server, maillog.UnknownRecipient, 1)
		listed      = message(server, maillog.DNSBLReject, 2)

		outsideAccepted = message(unlisted, maillog.Delivered, 1)
		outsideListed   = message(unlisted, maillog.DNSBLReject, 1)
		otherServer     = message(unlisted, maillog.Delivered, 3)
		outsideOld      = message(unlisted, maillog.DNSBLReject, 50)
	)

	const free, rejected, unclear = control.ResultFree, control.ResultRefused, control.ResultUnclear
	for _, tt := range []struct {
		name                   string
		own, others            latest
		isIncomplete, lacksSPF bool
		want                   finding
		about                  *logsearch.Match
		result                 control.AskResult
	}{
		{name: "no mail on any node", want: foundNothing, result: free},
		{name: "no mail, but a node is missing", isIncomplete: true, want: doubtIncomplete, result: unclear},
		{
			name: "accepted after a rejection",
			own:  latest{Accepted: accepted, Rejected: oldTypo},
			want: foundAccepted, about: accepted, result: free,
		},
		{
			name: "rejected after an acceptance",
			own:  latest{Accepted: oldAccepted, Rejected: typo},
			want: foundRejected, about: typo, result: rejected,
		},
		{
			name: "rejected and accepted in one second",
			own:  latest{Accepted: accepted, Rejected: typo},
			want: foundRejected, about: typo, result: rejected,
		},
		{
			name: "a colleague's later rejection",
			own:  latest{Accepted: accepted}, others: latest{Rejected: newTypo},
			want: foundAccepted, about: accepted, result: free,
		},
		{
			name: "a colleague's later acceptance",
			own:  latest{Rejected: typo}, others: latest{Accepted: newAccepted},
			want: foundRejected, about: typo, result: rejected,
		},
		{
			name:   "only a colleague's rejection",
			others: latest{Rejected: typo},
			want:   doubtOthersRejected, about: typo, result: unclear,
		},
		{
			name:   "only a colleague's acceptance",
			others: latest{Accepted: accepted},
			want:   foundOthersAccepted, about: accepted, result: free,
		},
		{
			name:   "only a colleague's acceptance, and a node is missing",
			others: latest{Accepted: accepted}, isIncomplete: true,
			want: doubtIncomplete, about: accepted, result: unclear,
		},
		{
			name: "the server was listed after the sender's last message",
			own:  latest{Accepted: oldAccepted}, others: latest{Rejected: listed},
			want: foundServerRejected, about: listed, result: rejected,
		},
		{
			name: "the server is listed, but the sender's mail came from another one",
			own:  latest{Accepted: otherServer}, others: latest{Rejected: listed},
			want: foundAccepted, about: otherServer, result: free,
		},
		{
			name: "the server's listing has ended",
			own:  latest{Accepted: oldAccepted}, others: latest{Rejected: listed, Accepted: newAccepted},
			want: foundAccepted, about: oldAccepted, result: free,
		},
		{
			name: "a listed host that the DNS does not name used another address",
			own:  latest{Accepted: accepted}, others: latest{Rejected: outsideListed},
			want: foundAccepted, about: accepted, result: free,
		},
		{
			name: "rejected outside the SPF record, beside accepted mail",
			own:  latest{Accepted: accepted, Unauthorized: outsideListed},
			want: doubtOutsideRejected, about: outsideListed, result: unclear,
		},
		{
			name: "rejected outside a lax SPF record, beside accepted mail",
			own:  latest{Accepted: accepted, Rejected: outsideListed},
			want: doubtOutsideRejected, about: outsideListed, result: unclear,
		},
		{
			name: "the same without an SPF record",
			own:  latest{Accepted: accepted, Rejected: outsideListed}, lacksSPF: true,
			want: foundRejected, about: outsideListed, result: rejected,
		},
		{
			name: "an old forgery",
			own:  latest{Accepted: accepted, Unauthorized: outsideOld},
			want: foundAccepted, about: accepted, result: free,
		},
		{
			name: "a forgery after the real server's rejection",
			own:  latest{Rejected: typo, Unauthorized: outsideAccepted},
			want: foundRejected, about: typo, result: rejected,
		},
		{
			name: "only a rejection outside the SPF record",
			own:  latest{Unauthorized: outsideListed},
			want: foundOnlyOutside, about: outsideListed, result: rejected,
		},
		{
			name: "accepted outside the SPF record",
			own:  latest{Rejected: oldTypo, Unauthorized: outsideAccepted},
			want: doubtOutsideRejected, about: outsideAccepted, result: unclear,
		},
	} {
		record := Sender{Prefix: pasted.HostPrefix(server), FoundBy: BySPF}
		if tt.lacksSPF {
			record.FoundBy = ByMX
		}
		got, about := weigh(&logEvidence{
			own:        tt.own,
			others:     tt.others,
			isComplete: !tt.isIncomplete,
			dns:        Senders{All: []Sender{record}},
		})
		result, _ := decide(&findings{found: got, match: about, unlisted: 1})
		if got != tt.want || about != tt.about || result != tt.result {
			t.Errorf("%s: got finding %d (%s) about %+v, want %d (%s) about %+v",
				tt.name, got, result, about, tt.want, tt.result, tt.about)
		}
	}
}
