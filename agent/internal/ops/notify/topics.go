package notify

import (
	"time"
)

// These variables define the topics (categories) of all alerts that the Collector raises.
var (
	attackTopic           = &Topic{Name: "attack", ClusterWide: true, Subject: "attack", Delay: 2 * time.Minute, Command: "`mxshieldctl top`"}
	ownAddressListedTopic = &Topic{
		Name: "listed", ClusterWide: true, Subject: "own address on a DNS list", NeedsAction: true,
		Impact: "Others may refuse your mail. mxshield asks the list every hour.", Command: "`mxshieldctl reputation`",
	}
	blockedSenderTopic = &Topic{
		Name: "sender", Subject: "sender with accepted mail blocked", NeedsAction: true, OneShot: true,
		Impact: "Each block ends by itself at its time.",
	}
	unreadLogsTopic = &Topic{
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
	openRelayTopic = &Topic{
		Name: "relay", Subject: "mail server open to spammers", NeedsAction: true,
		Impact: "Others will refuse your mail, if spammers find it.", Command: "`mxshield-agent check`",
	}
	bruteForceTopic = &Topic{
		Name: "guess", Subject: "password of an account guessed from many addresses",
		Impact: "Each of them gets one try an hour. The owner can log in.", Command: "`mxshieldctl accounts`",
	}
	suspiciousLoginTopic = &Topic{
		Name: "login", Subject: "login from a new network while the password is guessed", NeedsAction: true, OneShot: true,
		Command: "`mxshieldctl accounts`",
	}
	compromisedTopic = &Topic{
		Name: "hacked", Subject: "account sends mail that is not its owner's", NeedsAction: true,
		Impact: "mxshield does not block your own users.", Command: "`mxshieldctl accounts`",
	}
	shieldOffTopic = &Topic{
		Name: "off", Subject: "shield switched off", NeedsAction: true, Delay: time.Hour,
		Impact: "Nothing is dropped.", Command: "`mxshieldctl on`",
	}
	suspendedPeerTopic = &Topic{
		Name: "member", ClusterWide: true, Subject: "cluster host suspended", NeedsAction: true,
		Impact: "Its blocks do not count on this host.", Command: "`mxshieldctl peers`",
	}
	clusterSplitTopic = &Topic{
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
	agentProblemTopic = &Topic{
		Name: "agent", Subject: "trouble with config or disk", NeedsAction: true, Delay: time.Hour,
		Impact: "mxshield goes on as well as it can.", Command: "`mxshieldctl status`, `mxshield-agent check`",
	}
	topics = []*Topic{
		attackTopic, ownAddressListedTopic, blockedSenderTopic, unreadLogsTopic, unenforcedTopic, floodTopic, serverFullTopic, openRelayTopic, bruteForceTopic, suspiciousLoginTopic, compromisedTopic, shieldOffTopic, suspendedPeerTopic, clusterSplitTopic, dnsListTopic, feedTopic, agentProblemTopic,
	}
)

// warningTopics maps the key prefix of a status warning to the topic of its alert. The first matching prefix applies. A
// nil topic means that the warning raises no alert.
var warningTopics = []struct {
	key   string
	topic *Topic
}{
	{"blind silent", unreadLogsTopic}, {"blind unread ", unreadLogsTopic}, {"unread ", unreadLogsTopic}, {"ended ", unreadLogsTopic}, {"input", unreadLogsTopic},
	{"blind ", unenforcedTopic}, {"attach", unenforcedTopic}, {"kernel", unenforcedTopic}, {"unenforced", unenforcedTopic},
	{"flood few ", serverFullTopic}, {"open relay", openRelayTopic}, {"list ", dnsListTopic}, {"feed ", feedTopic},
	// A config change that is waiting for a restart ("config on disk") needs no notification.
	{"config on disk", nil}, {"config", agentProblemTopic}, {"unsaved", agentProblemTopic}, {"task ", agentProblemTopic},
}
