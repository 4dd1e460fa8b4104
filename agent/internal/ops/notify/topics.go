package notify

import (
	"time"
)

// The topics of messages.
var (
	attackTopic = &Topic{Name: "attack", Shared: true, Subject: "attack", After: 2 * time.Minute, Command: "`mxshieldctl top`"}
	listedTopic = &Topic{
		Name: "listed", Shared: true, Subject: "own address on a DNS list", Act: true,
		Does: "Others may refuse your mail. mxshield asks the list every hour.", Command: "`mxshieldctl reputation`",
	}
	senderTopic = &Topic{
		Name: "sender", Subject: "sender with accepted mail blocked", Act: true, Once: true,
		Does: "Each block ends by itself at its time.",
	}
	logsTopic = &Topic{
		Name: "logs", Subject: "mail log not read", Act: true, After: 2 * time.Minute,
		Does: "Present blocks hold. Nobody new is blocked for what that log would tell.", Command: "`mxshield-agent check`",
	}
	packetsTopic = &Topic{
		Name: "packets", Subject: "blocked sources get through", Act: true, After: 2 * time.Minute,
		Does: "mxshield keeps trying to close the gap.", Command: "`mxshieldctl status`",
	}
	floodTopic = &Topic{
		Name: "flood", Subject: "mail server full of strangers", After: 2 * time.Minute,
		Does: "A part of the strangers waits. Their servers try again by themselves.", Command: "`mxshieldctl status`",
	}
	fullTopic = &Topic{
		Name: "full", Subject: "mail server full", Act: true, After: 5 * time.Minute,
		Does: "All mail is slow meanwhile.", Command: "`mxshieldctl top`",
	}
	relayTopic = &Topic{
		Name: "relay", Subject: "mail server open to spammers", Act: true,
		Does: "Others will refuse your mail, if spammers find it.", Command: "`mxshield-agent check`",
	}
	guessTopic = &Topic{
		Name: "guess", Subject: "password of an account guessed from many addresses",
		Does: "Each of them gets one try an hour. The owner can log in.", Command: "`mxshieldctl accounts`",
	}
	loginTopic = &Topic{
		Name: "login", Subject: "login from a new network while the password is guessed", Act: true, Once: true,
		Command: "`mxshieldctl accounts`",
	}
	hackedTopic = &Topic{
		Name: "hacked", Subject: "account sends mail that is not its owner's", Act: true,
		Does: "mxshield does not block your own users.", Command: "`mxshieldctl accounts`",
	}
	offTopic = &Topic{
		Name: "off", Subject: "shield switched off", Act: true, After: time.Hour,
		Does: "Nothing is dropped.", Command: "`mxshieldctl on`",
	}
	memberTopic = &Topic{
		Name: "member", Shared: true, Subject: "cluster host suspended", Act: true,
		Does: "Its blocks do not count on this host.", Command: "`mxshieldctl peers`",
	}
	clusterTopic = &Topic{
		Name: "cluster", Shared: true, Subject: "cluster fell apart", Act: true, After: 10 * time.Minute,
		Does: "This host goes on with the blocks that it knows, and keeps calling the others.", Command: "`mxshieldctl peers`",
	}
	dnsListTopic = &Topic{
		Name: "dnslist", Shared: true, Subject: "DNS list suspended", Act: true, After: time.Hour,
		Does: "The list blocks nobody meanwhile. mxshield tests it again and again.", Command: "`mxshieldctl status`",
	}
	feedTopic = &Topic{
		Name: "feed", Subject: "trouble with a feed", Act: true,
		Does: "The last good list stays in force for a week.", Command: "`mxshieldctl feed list`",
	}
	agentTopic = &Topic{
		Name: "agent", Subject: "trouble with config or disk", Act: true, After: time.Hour,
		Does: "mxshield goes on as well as it can.", Command: "`mxshieldctl status`, `mxshield-agent check`",
	}
	topics = []*Topic{
		attackTopic, listedTopic, senderTopic, logsTopic, packetsTopic, floodTopic, fullTopic, relayTopic, guessTopic, loginTopic, hackedTopic, offTopic, memberTopic, clusterTopic, dnsListTopic, feedTopic, agentTopic,
	}
)

// topicOf says which warnings of status are worth a message, by the beginning of their keys.
var topicOf = []struct {
	key   string
	topic *Topic
}{
	{"blind silent", logsTopic}, {"blind unread ", logsTopic}, {"unread ", logsTopic}, {"ended ", logsTopic}, {"input", logsTopic},
	{"blind ", packetsTopic}, {"attach", packetsTopic}, {"kernel", packetsTopic}, {"unenforced", packetsTopic},
	{"flood few ", fullTopic}, {"open relay", relayTopic}, {"list ", dnsListTopic}, {"feed ", feedTopic},
	{"config on disk", nil}, {"config", agentTopic}, {"unsaved", agentTopic}, {"task ", agentTopic}, // that a change waits for a restart is no news
}
