package logsearch

import (
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/parse/format"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// The lines in this file have no timestamps. They are about mail from kim@firm.example, whose server is 192.0.2.10.
const (
	postfixQueued = "postfix/cleanup[2]: AAAA01: message-id=<1@firm.example>\n" + postfixActive
	postfixActive = "postfix/qmgr[3]: AAAA01: from=<kim@firm.example>, size=900, nrcpt=1 (queue active)\n"
	postfixClient = "postfix/smtpd[1]: AAAA01: client=out.firm.example[192.0.2.10]\n"
	postfixRemote = postfixClient + postfixQueued
	postfixLocal  = "postfix/pickup[1]: AAAA01: uid=33 from=<kim>\n" + postfixQueued

	postfixTo       = "postfix/lmtp[4]: AAAA01: to=<anna@ours.example>, relay=mx1[private/lmtp], delay=1, "
	postfixSent     = postfixTo + "dsn=2.0.0, status=sent (250 Saved)\n"
	postfixDeferred = postfixTo + "dsn=4.4.1, status=deferred (Connection refused)\n"
	postfixBounced  = postfixTo + "dsn=5.2.2, status=bounced (mailbox full)\n"
	postfixRemoved  = "postfix/qmgr[3]: AAAA01: removed\n"
	postfixDeleted  = "postfix/postsuper[5]: AAAA01: removed\n"
	postfixBulk     = "postfix/postsuper[5]: Deleted: 2 messages\n"
	postfixHeld     = "postfix/postsuper[5]: AAAA01: placed on hold\n"
	postfixRequeued = "postfix/postsuper[5]: AAAA01: requeued\n" +
		"postfix/pickup[1]: BBBB02: uid=105 from=<kim@firm.example> orig_id=AAAA01\n"
	postfixEnvelope = "; from=<kim@firm.example> to=<anna@ours.example> proto=ESMTP helo=<out.firm.example>\n"

	exim         = "exim[1]: 1tPabc-000001-4X "
	eximRemote   = exim + "<= kim@firm.example H=out.firm.example [192.0.2.10] P=esmtps S=900 id=1@firm.example\n"
	eximLocal    = exim + "<= kim@firm.example U=www-data P=local S=900 id=1@firm.example\n"
	eximSent     = exim + "=> anna <anna@ours.example> R=local_user T=maildir\n"
	eximDeferred = exim + "== anna@ours.example R=local_user T=maildir defer (-22): mailbox is full\n"
	eximBounced  = exim + "** anna@ours.example R=local_user T=maildir: mailbox is full\n"

	sendmail       = "sm-mta[1]: 5BNAAAA01000001: "
	sendmailFrom   = sendmail + "from=<kim@firm.example>, size=900, class=0, nrcpts=1, msgid=<1@firm.example>, "
	sendmailRelay  = "proto=ESMTP, daemon=MTA, relay=out.firm.example [192.0.2.10]\n"
	sendmailRemote = sendmailFrom + sendmailRelay
	sendmailEmpty  = sendmail + "from=<kim@firm.example>, size=0, class=0, nrcpts=0, " + sendmailRelay
	sendmailTo     = sendmail + "to=<anna@ours.example>, delay=00:00:01, mailer=local, "

	smtpd         = "smtpd[1]: 1a2b3c4d5e6f7a8b "
	smtpdConnect  = smtpd + "smtp connected address=192.0.2.10 host=out.firm.example\n"
	smtpdEnvelope = "evpid=aaaa00014e5f6a7b from=<kim@firm.example> to=<anna@ours.example>"
	smtpdMessage  = smtpd + "smtp message msgid=aaaa0001 size=900 nrcpt=1 proto=ESMTP\n" +
		smtpd + "smtp envelope " + smtpdEnvelope + "\n"
	smtpdResult = "smtpd[1]: 0000000000000000 mda delivery " + smtpdEnvelope +
		" rcpt=<anna@ours.example> user=anna delay=1s "
	smtpdQueue = " for aaaa00014e5f6a7b: from=<kim@firm.example>, to=<anna@ours.example>, rcpt=<->, delay=4d, stat="

	courierRemote = "courierd: newmsg,id=0001.5F.01: dns; out.firm.example (out.firm.example [::ffff:192.0.2.10])\n"
	courierTo     = "courierlocal: id=0001.5F.01,from=<kim@firm.example>,addr=<anna@ours.example>,status: "
	courierDone   = "courierd: completed,id=0001.5F.01\n"
	courierWaits  = courierRemote + courierTo + "deferred\n" + courierDone
)

// second gives the lines of a message another queue ID.
var second = strings.NewReplacer("AAAA01", "BBBB02", "-000001-", "-000002-", "aaaa0001", "bbbb0002",
	"1a2b3c4d5e6f7a8b", "2a2b3c4d5e6f7a8b").Replace

// toOther gives the lines of a message another recipient.
var toOther = strings.NewReplacer("anna@ours.example", "ben@far.example", "anna", "ben").Replace

// stamp gives lines a syslog header, with times that begin some hours before testDay and are a second apart.
func stamp(lines string, hours int) string {
	at := testDay.Add(-time.Duration(hours) * time.Hour)
	var text strings.Builder
	for line := range strings.Lines(lines) {
		at = at.Add(time.Second)
		text.WriteString(at.Format(time.Stamp) + " mx1 " + line)
	}
	return text.String()
}

func kimQuery() Query {
	servers := []netip.Prefix{netip.MustParsePrefix("192.0.2.0/28")}
	return Query{Domain: "firm.example", Mailbox: "kim@firm.example", Servers: servers}
}

// outcome describes a match, such as "queued 192.0.2.10".
func outcome(m *Match) string {
	var what string
	switch {
	case m == nil:
		return "none"
	case m.MayHaveLeftQueue:
		what = "possibly queued"
	case m.IsQueued:
		what = "queued"
	case m.IsAccepted():
		what = "accepted"
	case m.IsRestQueued:
		what = "queued and " + string(m.Failure)
	case m.IsPartial:
		what = "partly " + string(m.Failure)
	case m.IsTemporary:
		what = "deferred"
	case m.Failure != "":
		what = string(m.Failure)
	default:
		what = "rejected"
	}
	return fmt.Sprint(what, " ", m.Source)
}

// searchAsPeer returns what a peer responds that has the given log.
func searchAsPeer(t *testing.T, log string, q Query) PeerResult {
	peer := newTestPeer(t, "key")
	peer.Inputs = writeLogInput(t, log)
	q.Hash = hashWith("key")
	return SearchPeers(t.Context(), peer, q)[0][0]
}

func TestSearchFindsFateOfMessage(t *testing.T) {
	const remote, local = " 192.0.2.10", " 127.0.0.1"
	for name, tt := range map[string]struct{ lines, want string }{
		"Postfix, local":          {postfixLocal + postfixSent, "accepted" + local},
		"Postfix, local, bounced": {postfixLocal + postfixBounced, "bounced" + local},
		"Postfix, deferred":       {postfixRemote + postfixDeferred, "queued" + remote},
		"Postfix, retried":        {postfixRemote + postfixDeferred + postfixActive + postfixSent, "accepted" + remote},
		"Postfix, one waits":      {postfixRemote + postfixDeferred + toOther(postfixSent), "queued" + remote},
		"Postfix, deleted":        {postfixRemote + postfixDeferred + postfixDeleted, "deleted" + remote},
		"Postfix, rest deleted":   {postfixRemote + toOther(postfixSent) + postfixDeleted, "partly deleted" + remote},
		"Postfix, held":           {postfixRemote + postfixHeld, "queued" + remote},
		"Postfix, released":       {postfixRemote + postfixHeld + postfixActive + postfixSent, "accepted" + remote},
		"Postfix, only a retry":   {postfixActive + postfixSent, "none"},
		"Postfix, one bounces and one waits": {
			postfixRemote + postfixDeferred + toOther(postfixBounced), "queued and bounced" + remote,
		},
		"Postfix, one bounces and one is retried": {
			postfixRemote + postfixDeferred + toOther(postfixBounced) + postfixActive + postfixSent,
			"partly bounced" + remote,
		},
		"Postfix, bounces when retried": {
			postfixRemote + postfixDeferred + postfixActive + postfixBounced, "bounced" + remote,
		},
		"Postfix, all deleted":       {postfixRemote + postfixDeferred + postfixBulk, "possibly queued" + remote},
		"Postfix, held, all deleted": {postfixRemote + postfixHeld + postfixBulk, "possibly queued" + remote},
		"Postfix, sent, all deleted": {postfixRemote + postfixSent + postfixRemoved + postfixBulk, "accepted" + remote},
		"Postfix, deleted by ID":     {postfixRemote + postfixDeleted + postfixBulk, "deleted" + remote},
		"Postfix, another deleted by ID": {
			postfixRemote + postfixHeld + second(postfixDeleted) + postfixBulk, "queued" + remote,
		},
		"Postfix, all deleted after another": {
			postfixRemote + postfixHeld + second(postfixDeleted) + strings.Replace(postfixBulk, "[5]", "[6]", 1),
			"possibly queued" + remote,
		},
		"Postfix, retried after a deletion": {
			postfixRemote + postfixDeferred + postfixBulk + postfixActive + postfixDeferred, "queued" + remote,
		},
		"Postfix, filter's copy deleted": {
			postfixRemote + second(postfixLocal+postfixDeferred) + postfixSent + postfixRemoved + postfixBulk,
			"possibly queued" + remote,
		},
		"Postfix, held by smtpd": {
			"postfix/smtpd[1]: NOQUEUE: hold: RCPT from out.firm.example[192.0.2.10]: check" + postfixEnvelope +
				postfixClient + "postfix/cleanup[2]: AAAA01: message-id=<1@firm.example>\n",
			"queued" + remote,
		},
		"Postfix, requeued": {
			postfixRemote + postfixDeferred + postfixRequeued + second(postfixQueued+postfixSent), "accepted" + remote,
		},
		"Postfix, MailScanner": {
			postfixClient + "postfix/cleanup[2]: AAAA01: hold: header Received: x from a[192.0.2.10]" +
				postfixEnvelope +
				"MailScanner[6]: Requeue: AAAA01.A9BEF to BBBB02\n" + second(postfixActive+postfixSent),
			"accepted" + remote,
		},
		"Postfix, filter's copy bounces": {
			postfixRemote + postfixSent + postfixRemoved + second(postfixLocal+postfixBounced), "bounced" + remote,
		},
		"Postfix, filter's copy waits": {
			postfixRemote + second(postfixLocal+postfixDeferred) + postfixSent + postfixRemoved, "queued" + remote,
		},
		"Postfix, forwarded copy bounces": {
			postfixRemote + postfixSent + second(postfixLocal+toOther(postfixBounced)), "accepted" + remote,
		},
		"Postfix, copy of a mailing list": {
			strings.ReplaceAll(postfixRemote+postfixSent, "kim@firm", "joe@other") +
				second(postfixLocal+toOther(postfixSent)),
			"accepted" + local,
		},
		"Postfix, forwarded, own copy waits": {
			postfixRemote + postfixDeferred +
				strings.Replace(toOther(postfixSent), "relay=", "orig_to=<anna@ours.example>, relay=", 1),
			"queued" + remote,
		},
		"Postfix, after an abandoned hold": {
			"postfix/smtpd[1]: NOQUEUE: hold: RCPT from out.firm.example[192.0.2.10]: check" +
				strings.Replace(postfixEnvelope, "kim@firm", "joe@other", 1) + postfixRemote + postfixSent,
			"accepted" + remote,
		},
		"Postfix, webmail": {
			"postfix/smtpd[1]: AAAA01: client=localhost[127.0.0.1]\n" + postfixQueued + postfixSent, "accepted" + local,
		},
		"Postfix, before-queue filter": {
			"postfix/smtpd[7]: NOQUEUE: client=out.firm.example[192.0.2.10]\n" +
				"postfix/smtpd[1]: AAAA01: client=localhost[127.0.0.1]\n" + postfixQueued +
				"postfix/smtpd[7]: proxy-accept: END-OF-MESSAGE: 250 2.0.0 Ok: queued as AAAA01" + postfixEnvelope +
				postfixBounced,
			"bounced" + remote,
		},

		"Exim, local, bounced": {eximLocal + eximBounced, "bounced" + local},
		"Exim, deferred":       {eximRemote + eximDeferred, "queued" + remote},
		"Exim, retried":        {eximRemote + eximDeferred + eximSent, "accepted" + remote},
		"Exim, ID used again":  {eximRemote + eximBounced + eximRemote + eximSent, "accepted" + remote},
		"Exim, frozen":         {eximRemote + exim + "frozen by ACL\n", "queued" + remote},
		"Exim, deleted":        {eximRemote + eximDeferred + exim + "removed by root\n", "deleted" + remote},
		"Exim, one bounces and one waits": {
			eximRemote + toOther(eximBounced) + eximDeferred, "queued and bounced" + remote,
		},
		"Exim, frozen after a bounce": {
			eximRemote + eximDeferred + eximBounced + exim + "Frozen (delivery error message)\n", "bounced" + remote,
		},
		"Exim, frozen too long": {
			eximRemote + exim + "Frozen\n" + exim + "cancelled by timeout_frozen_after\n", "bounced" + remote,
		},
		"Exim, filter's copy bounces": {eximRemote + second(eximLocal+eximBounced) + eximSent, "bounced" + remote},
		"Exim, forwarded, own copy waits": {
			eximRemote + eximDeferred + exim + "=> ben@far.example <anna@ours.example> R=dnslookup T=remote_smtp\n",
			"queued" + remote,
		},
		"Exim, copy forwarded to the same name bounces": {
			eximRemote + eximSent + second(eximLocal+strings.Replace(eximBounced, "@ours", "@far", 1)),
			"accepted" + remote,
		},
		"Exim, too big": {
			exim + "rejected from <kim@firm.example> H=out.firm.example [192.0.2.10]: message too big: read=9 max=5\n",
			"rejected" + remote,
		},

		"Sendmail, deferred": {sendmailRemote + sendmailTo + "dsn=4.0.0, stat=Deferred: Timeout\n", "queued" + remote},
		"Sendmail, bounced":  {sendmailRemote + sendmailTo + "dsn=5.1.1, stat=User unknown\n", "bounced" + remote},
		"Sendmail, retried": {
			sendmailRemote + sendmailTo + "dsn=4.0.0, stat=Deferred\n" + sendmailTo + "dsn=2.0.0, stat=Sent\n",
			"accepted" + remote,
		},
		"Sendmail, expired": {
			sendmailRemote + sendmail + "5BNCCCC03000003: sender notify: Cannot send message for 5 days\n",
			"bounced" + remote,
		},
		"Sendmail, too big": {
			sendmail + "message size (9) exceeds maximum (5)\n" + sendmailRemote, "rejected" + remote,
		},
		"Sendmail, announced as too big": {
			sendmail + "Message size exceeds fixed maximum message size (5)\n" + sendmailEmpty, "rejected" + remote,
		},
		"Sendmail, discarded": {sendmail + "Milter: cmd=data, discard\n" + sendmailRemote, "discarded" + remote},
		"Sendmail, aborted":   {sendmail + "collect: premature EOM: unexpected close\n" + sendmailRemote, "none"},
		"Sendmail, milter": {
			sendmail + "Milter: to=<anna@ours.example>, reject=451 4.7.1 Later\n" + sendmailEmpty, "deferred" + remote,
		},
		"Sendmail, local, bounced": {
			sendmailFrom + "relay=www-data@localhost\n" + second(sendmailFrom) +
				"proto=ESMTP, relay=localhost [127.0.0.1]\n" +
				sendmailTo +
				"relay=[127.0.0.1] [127.0.0.1], dsn=2.0.0, stat=Sent " +
				"(5BNBBBB02000001 Message accepted for delivery)\n" +
				second(sendmailTo) + "dsn=5.1.1, stat=User unknown\n",
			"bounced" + local,
		},

		"OpenSMTPD, local, bounced": {
			smtpd + "smtp connected address=local host=mx1\n" + smtpdMessage + smtpdResult +
				"result=PermFail stat=Error\n",
			"bounced" + local,
		},
		"OpenSMTPD, deferred": {
			smtpdConnect + smtpdMessage + smtpdResult + "result=TempFail stat=Error\n", "queued" + remote,
		},
		"OpenSMTPD, expired": {
			smtpdConnect + smtpdMessage + "smtpd[1]: delivery: Expire" + smtpdQueue +
				"Envelope expired\n", "bounced" + remote,
		},
		"OpenSMTPD, expired after a deferral": {
			smtpdConnect + smtpdMessage + smtpdResult + "result=TempFail stat=Error\n" +
				"smtpd[1]: delivery: Expire" + smtpdQueue + "Envelope expired\n",
			"bounced" + remote,
		},
		"OpenSMTPD, deleted while another waits": {
			smtpdConnect + smtpdMessage + toOther(smtpdResult) + "result=TempFail stat=Error\n" +
				"smtpd[1]: delivery: Remove" + smtpdQueue + "Removed by administrator\n",
			"queued and deleted" + remote,
		},
		"OpenSMTPD, deleted": {
			smtpdConnect + smtpdMessage + "smtpd[1]: delivery: Remove" + smtpdQueue + "Removed by administrator\n",
			"deleted" + remote,
		},
		"OpenSMTPD, forwarded copy": {
			smtpdConnect + smtpdMessage + smtpdResult + "result=Ok stat=Delivered\n" +
				second(smtpd+"smtp connected address=local host=mx1\n"+toOther(smtpdMessage)),
			"accepted" + remote,
		},

		"Courier, deferred": {courierWaits, "possibly queued" + remote},
		"Courier, retried":  {courierWaits + courierTo + "success\n" + courierDone, "accepted" + remote},
		"Courier, bounced":  {courierWaits + courierTo + "failure\n" + courierDone, "bounced" + remote},
		"Courier, one bounces and one waits": {
			courierRemote + toOther(courierTo) + "failure\n" + courierTo + "deferred\n" + courierDone,
			"queued and bounced" + remote,
		},
	} {
		log := stamp(tt.lines, 1)
		found := searchText(t, log, kimQuery())
		if got := outcome(found.Last()); got != tt.want {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
		if strings.HasSuffix(tt.want, local) && len(found.Sources) > 0 {
			t.Errorf("%s: Sources = %+v, want none", name, found.Sources)
		}

		fromPeer := searchAsPeer(t, log, kimQuery())
		if got := outcome(fromPeer.Last()); got != tt.want {
			t.Errorf("%s: got %q from a peer, want %q", name, got, tt.want)
		}
	}
}

func TestFailureOfUnauthorizedHostIsNotHiddenByOtherRecipient(t *testing.T) {
	q := kimQuery()
	q.IsAuthorized = func(netip.Addr) bool { return false }

	for other, want := range map[string]string{postfixDeferred: "queued and bounced", postfixSent: "partly bounced"} {
		log := stamp(postfixRemote+toOther(other)+postfixBounced, 1)
		results := map[string]Result{"here": searchText(t, log, q), "peer": searchAsPeer(t, log, q).Result}
		for node, found := range results {
			if got := outcome(found.Unauthorized); got != want+" 192.0.2.10" {
				t.Errorf("%s: got %q, want %q", node, got, want)
			}
		}
	}
}

func TestRepeatedMessageIDMarksNoCopyMuchLater(t *testing.T) {
	log := stamp(postfixRemote+postfixBounced+postfixRemoved, 5) + stamp(second(postfixLocal+postfixSent), 1)
	found := searchText(t, log, kimQuery())
	if got, want := outcome(found.Last()), "accepted 127.0.0.1"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestSearchFollowsQueuedMessageIntoNewerFile(t *testing.T) {
	const postfixWaits = postfixRemote + postfixDeferred
	for name, tt := range map[string]struct{ older, newer, want string }{
		"still queued": {postfixWaits, postfixActive + postfixDeferred, "queued"},
		"delivered":    {postfixWaits, postfixActive + postfixSent + postfixRemoved, "accepted"},
		"deleted":      {postfixWaits, postfixDeleted, "deleted"},
		"all deleted":  {postfixWaits, postfixBulk, "possibly queued"},
		"one bounced":  {postfixWaits + toOther(postfixBounced), postfixActive + postfixDeferred, "queued and bounced"},
		"both bounced": {postfixWaits + toOther(postfixBounced), postfixActive + postfixBounced, "bounced"},
		"requeued":     {postfixWaits, postfixRequeued + second(postfixQueued+postfixBounced), "bounced"},
		"ID used again": {
			postfixWaits, postfixDeleted + "postfix/pickup[1]: AAAA01: uid=0 from=<root>\n" + postfixSent, "deleted",
		},
		"Exim delivered": {eximRemote + eximDeferred, eximSent, "accepted"},
	} {
		inputs := writeLogInput(t, stamp(tt.newer, 1))
		rotated := logPath(inputs) + ".1"
		if err := os.WriteFile(rotated, []byte(stamp(tt.older, 9)), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Chtimes(rotated, testDay, testDay.Add(-8*time.Hour)); err != nil {
			t.Fatal(err)
		}

		for _, q := range []Query{kimQuery(), byNetwork("192.0.2.10/32")} {
			found := searchOne(t.Context(), inputs, q)
			if got, want := outcome(found.Last()), tt.want+" 192.0.2.10"; got != want {
				t.Errorf("%s, %+v: got %q, want %q", name, q, got, want)
			}
		}
	}
}

func TestSearchFindsRejectionsWithoutSender(t *testing.T) {
	const host = "out.firm.example [192.0.2.10]"
	for _, tt := range []struct{ lines, want string }{
		{"postfix/smtpd[1]: NOQUEUE: reject: CONNECT from a[192.0.2.10]: 554 5.7.1 Access denied", "rejected"},
		{"postfix/smtpd[1]: NOQUEUE: milter-reject: EHLO from a[192.0.2.10]: 550 5.7.1 Bad name", "rejected"},
		{"postfix/smtpd[1]: warning: Connection rate limit exceeded: 5 from a[192.0.2.10] for service 25", "deferred"},
		{"postfix/postscreen[1]: NOQUEUE: reject: CONNECT from [192.0.2.10]:4000: too many connections", "deferred"},
		{"exim[1]: refused connection from " + host + " (host_reject_connection)", "rejected"},
		{"exim[1]: H=" + host + ` rejected connection in "connect" ACL: go away`, "rejected"},
		{"exim[1]: Connection from [192.0.2.10] refused: too many connections from that IP address", "deferred"},
		{"sm-mta[1]: ruleset=check_relay, arg1=a, arg2=192.0.2.10, relay=" + host +
			", reject=550 5.7.1 No", "rejected"},
		{sendmail + "Milter: connect: host=out.firm.example, addr=192.0.2.10, rejecting commands", "rejected"},
		{sendmail + "Milter: connect: host=out.firm.example, addr=192.0.2.10, temp failing commands", "deferred"},
		{sendmail + "rejecting commands from " + host + " due to pre-greeting traffic after 0 seconds", "rejected"},
		{smtpdConnect + smtpd + `smtp failed-command command="" result="550 no rDNS"`, "rejected"},
		{smtpdConnect + smtpd +
			`smtp failed-command command="RCPT TO:<a@b.example>" result="451 Greylisting"`, "deferred"},
	} {
		want := tt.want + " 192.0.2.10"
		// Only the address can select the block.
		lines := strings.ReplaceAll(tt.lines, "firm.example", "provider.example")
		log := stamp(lines+"\n", 1)

		if got := outcome(searchText(t, log, byNetwork("192.0.2.10/32")).Rejected); got != want {
			t.Errorf("%s\nby address: got %q, want %q", lines, got, want)
		}
		for _, found := range []Result{searchText(t, log, kimQuery()), searchAsPeer(t, log, kimQuery()).Result} {
			m := found.Others.Rejected
			isLater := strings.Contains(lines, "RCPT")
			if outcome(m) != want || m.OmitsSender != isLater || m.IsAtConnect == isLater {
				t.Errorf("%s\nby sender: got %+v, want %q", lines, m, want)
			}
		}

		ofOtherClient := strings.ReplaceAll(log, "192.0.2.10", "192.0.2.100")
		if m := searchText(t, ofOtherClient, kimQuery()).Others.Rejected; m != nil {
			t.Errorf("%s\nanother client: got %+v, want no match", lines, m)
		}
	}
}

func TestSearchIgnoresLinesThatRejectNoMail(t *testing.T) {
	for _, lines := range []string{
		"dovecot: imap-login: Disconnected: Too many invalid commands (no auth attempts in 0 secs): " +
			"user=<>, rip=192.0.2.10",
		"postfix/postscreen[1]: CONNECT from [192.0.2.10]:4000 to [192.0.2.25]:25",
		"postfix/smtpd[1]: NOQUEUE: reject_warning: RCPT from a[192.0.2.10]: 550 5.7.1 SPF rejected it" +
			postfixEnvelope,
		"exim[1]: H=a.example [192.0.2.10] rejected VRFY anna",
		smtpdConnect + smtpd +
			`smtp failed-command command="" result="500 5.5.1 Invalid command"`,
	} {
		if m := searchText(t, stamp(lines+"\n", 1), byNetwork("192.0.2.10/32")).Rejected; m != nil {
			t.Errorf("%s\ngot %+v, want no rejection", lines, m)
		}
	}
}

func TestSearchReportsUnknownServer(t *testing.T) {
	const (
		dovecot = "dovecot: imap(anna): Logged out\n"
		systemd = "systemd[1]: Started session-1.scope.\n"
		maddy   = `maddy[1]: smtp: incoming message	{"msg_id":"3c350b01","sender":"kim@firm.example",` +
			`"src_host":"a","src_ip":"192.0.2.10:4000"}` + "\n" +
			`maddy[1]: smtp: accepted	{"msg_id":"3c350b01"}` + "\n"
	)
	for lines, want := range map[string]bool{
		"":                        false,
		dovecot:                   false,
		systemd + postfixRemoved:  false,
		"othermta[1]: accepted\n": true,
		dovecot + maddy:           true,
	} {
		log := stamp(lines, 1)
		if got := searchText(t, log, kimQuery()).HasUnknownServer; got != want {
			t.Errorf("%q: HasUnknownServer = %t, want %t", lines, got, want)
		}
		if err := searchAsPeer(t, log, kimQuery()).Err; (err != nil) != want {
			t.Errorf("%q: the peer's error is %v, want one: %t", lines, err, want)
		}
	}
}

func TestQueuedMatchHidesRecipient(t *testing.T) {
	log := stamp(postfixRemote+postfixTo+"dsn=4.2.0, status=deferred (cannot open /var/mail/anna)\n", 1)
	m := searchText(t, log, kimQuery()).Accepted
	if m == nil || m.Reason != "cannot open /var/mail/a***" || strings.Contains(m.Line, "anna") {
		t.Errorf("Accepted = %+v, want the reason of the deferral without the recipient's name", m)
	}
}

func TestHeldMessageThatIsRejectedIsNotAccepted(t *testing.T) {
	lines := postfixClient +
		"postfix/cleanup[2]: AAAA01: hold: header Received: x from a[192.0.2.10]" + postfixEnvelope +
		"postfix/cleanup[2]: AAAA01: milter-reject: END-OF-MESSAGE from a[192.0.2.10]: 5.7.1 Spam" + postfixEnvelope

	found := searchText(t, stamp(lines, 1), kimQuery())
	if found.Accepted != nil || found.Rejected == nil {
		t.Errorf("Accepted = %+v, Rejected = %+v, want only a rejection", found.Accepted, found.Rejected)
	}
}

func TestMessageThatIsNotFollowedStaysQueued(t *testing.T) {
	var lines strings.Builder
	for i := range maxOpenMessages + 1 {
		numbers := strings.NewReplacer("AAAA01", fmt.Sprint("AAAA", 10+i), "192.0.2.10", fmt.Sprint("192.0.2.", 10+i))
		lines.WriteString(numbers.Replace(postfixRemote + postfixDeferred))
	}

	// The peer follows the newest messages, but only the oldest one is from an authorized host.
	q := kimQuery()
	q.IsAuthorized = func(a netip.Addr) bool { return a == netip.MustParseAddr("192.0.2.10") }
	found := searchAsPeer(t, stamp(lines.String(), 1), q)

	if m := found.Accepted; outcome(m) != "possibly queued 192.0.2.10" {
		t.Errorf("Accepted = %+v, want a queued message that may have left the queue", m)
	}
	if m := found.Unauthorized; m == nil || !m.IsQueued || m.MayHaveLeftQueue {
		t.Errorf("Unauthorized = %+v, want a message that is known to be queued", m)
	}
}

func TestSearchReportsServerOfConfiguredFormat(t *testing.T) {
	gateway, errs := maillog.ReadFormat("gateway", "delivered gateway: {ip} accepted {text}\n"+
		"Mar  2 10:00:00 mx1 gateway[7]: 192.0.2.1 accepted a message\n\t= delivered 192.0.2.1\n")
	if len(errs) > 0 {
		t.Fatal(errs)
	}
	q := kimQuery()
	q.Formats = []*format.Format{gateway}

	const dovecot = "dovecot: imap(anna): Logged out\n"
	for lines, want := range map[string]bool{
		dovecot: false,
		dovecot + "gateway[7]: 192.0.2.10 accepted a message\n": true,
	} {
		if got := searchText(t, stamp(lines, 1), q).HasUnknownServer; got != want {
			t.Errorf("%q: HasUnknownServer = %t, want %t", lines, got, want)
		}
	}
}
