package notify

import (
	"time"
)

// These topics categorize all alerts that the Collector raises.
var (
	attackTopic = &Topic{Name: "attack", ClusterWide: true, Subject: "attack", Delay: 2 * time.Minute, Command: "`mxshieldctl top`"}
	listedTopic = &Topic{
		Name: "listed", ClusterWide: true, Subject: "own address on a DNS list", NeedsAction: true,
		Impact: "Others may refuse your mail. mxshield asks the list every hour.", Command: "`mxshieldctl reputation`",
	}
	blockedSenderTopic = &Topic{
		Name: "sender", Subject: "sender with accepted mail blocked", NeedsAction: true, OneShot: true,
		Impact: "Each block ends by itself at its time.",
	}
	logsTopic = &Topic{
		Name: "logs", Subject: "mail log not read", NeedsAction: true, Delay: 2 * time.Minute,
		Impact: "Present blocks hold. Nobody new is blocked for what that log would tell.", Command: "`mxshield-agent check`",
	}
	unenforcedTopic = &Topic{
		Name: "packets", Subject: "blocked sources get through", NeedsAction: true, Delay: 2 * time.Minute,
		Impact: "mxshield keeps trying to close the gap.", Command: "`mxshieldctl status`",
	}
	floodTopic = &Topic{
		Name: "flood", Subject: "mail server full of strangers", Delay: 2 * time.Minute,
		Impact: "A part of the strangers waits. Their servers try again by themselves.", Command: "`mxshieldctl status`",
	}
	serverFullTopic = &Topic{
		Name: "full", Subject: "mail server full", NeedsAction: true, Delay: 5 * time.Minute,
		Impact: "All mail is slow meanwhile.", Command: "`mxshieldctl top`",
	}
	relayTopic = &Topic{
		Name: "relay", Subject: "mail server open to spammers", NeedsAction: true,
		Impact: "Others will refuse your mail, if spammers find it.", Command: "`mxshield-agent check`",
	}
	bruteForceTopic = &Topic{
		Name: "guess", Subject: "password of an account guessed from many addresses",
		Impact: "Each of them gets one try an hour. The owner can log in.", Command: "`mxshieldctl accounts`",
	}
	loginTopic = &Topic{
		Name: "login", Subject: "login from a new network while the password is guessed", NeedsAction: true, OneShot: true,
		Command: "`mxshieldctl accounts`",
	}
	compromisedTopic = &Topic{
		Name: "hacked", Subject: "account sends mail that is not its owner's", NeedsAction: true,
		Impact: "mxshield does not block your own users.", Command: "`mxshieldctl accounts`",
	}
	offTopic = &Topic{
		Name: "off", Subject: "shield switched off", NeedsAction: true, Delay: time.Hour,
		Impact: "Nothing is dropped.", Command: "`mxshieldctl on`",
	}
	suspendedPeerTopic = &Topic{
		Name: "member", ClusterWide: true, Subject: "cluster host suspended", NeedsAction: true,
		Impact: "Its blocks do not count on this host.", Command: "`mxshieldctl peers`",
	}
	clusterTopic = &Topic{
		Name: "cluster", ClusterWide: true, Subject: "cluster fell apart", NeedsAction: true, Delay: 10 * time.Minute,
		Impact: "This host goes on with the blocks that it knows, and keeps calling the others.", Command: "`mxshieldctl peers`",
	}
	dnsListTopic = &Topic{
		Name: "dnslist", ClusterWide: true, Subject: "DNS list suspended", NeedsAction: true, Delay: time.Hour,
		Impact: "The list blocks nobody meanwhile. mxshield tests it again and again.", Command: "`mxshieldctl status`",
	}
	feedTopic = &Topic{
		Name: "feed", Subject: "trouble with a feed", NeedsAction: true,
		Impact: "The last good list stays in force for a week.", Command: "`mxshieldctl feed list`",
	}
	agentTopic = &Topic{
		Name: "agent", Subject: "trouble with config or disk", NeedsAction: true, Delay: time.Hour,
		Impact: "mxshield goes on as well as it can.", Command: "`mxshieldctl status`, `mxshield-agent check`",
	}
	topics = []*Topic{
		attackTopic, listedTopic, blockedSenderTopic, logsTopic, unenforcedTopic, floodTopic, serverFullTopic, relayTopic, bruteForceTopic, loginTopic, compromisedTopic, offTopic, suspendedPeerTopic, clusterTopic, dnsListTopic, feedTopic, agentTopic,
	}
)

// warningTopics maps key prefixes of status warnings to alert topics. The first match applies, and a nil topic
// suppresses the alert.
var warningTopics = []struct {
	key   string
	topic *Topic
}{
	{"blind silent", logsTopic}, {"blind unread ", logsTopic}, {"unread ", logsTopic}, {"ended ", logsTopic}, {"input", logsTopic},
	{"blind ", unenforcedTopic}, {"attach", unenforcedTopic}, {"kernel", unenforcedTopic}, {"unenforced", unenforcedTopic},
	{"flood few ", serverFullTopic}, {"open relay", relayTopic}, {"list ", dnsListTopic}, {"feed ", feedTopic},
	// A config change that is waiting for a restart ("config on disk") needs no notification.
	{"config on disk", nil}, {"config", agentTopic}, {"unsaved", agentTopic}, {"task ", agentTopic},
}
