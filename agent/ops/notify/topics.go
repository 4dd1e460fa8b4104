package notify

import "time"

// These variables define the topics (categories) of all alerts that the Collector raises. A topic supplies the fixed
// parts of the message that tells the operator about an alert, and the time for which the problem must last before that
// message is sent. Some topics appear only in the list at the end: the file health/catalog.txt assigns status warnings
// to them by name.
var (
	attackTopic = &Topic{
		Name:        "attack",
		ClusterWide: true,
		Subject:     "attack",
		Delay:       2 * time.Minute,
		Command:     "`mxshieldctl top`",
	}
	ownAddressListedTopic = &Topic{
		Name:        "listed",
		ClusterWide: true,
		Subject:     "own IP address listed on a DNSBL",
		NeedsAction: true,
		Impact:      "Receiving servers may reject your mail. mxshield checks the DNSBL again every hour.",
		Command:     "`mxshieldctl reputation`",
	}
	blockedSenderTopic = &Topic{
		Name:        "sender",
		Subject:     "previously accepted sender blocked",
		NeedsAction: true,
		OneShot:     true,
		Impact:      "These blocks expire automatically.",
	}
	unreadLogsTopic = &Topic{
		Name:        "logs",
		Subject:     "mail log is not being read",
		NeedsAction: true,
		Delay:       2 * time.Minute,
		Impact:      "Existing blocks stay in effect, but attacks recorded in this log are not detected.",
		Command:     "`mxshield-agent check`",
	}
	unenforcedTopic = &Topic{
		Name:        "packets",
		Subject:     "blocks are not being enforced",
		NeedsAction: true,
		Delay:       2 * time.Minute,
		Impact:      "mxshield keeps trying to restore filtering.",
		Command:     "`mxshieldctl status`",
	}
	floodTopic = &Topic{
		Name:    "flood",
		Subject: "connection flood from unknown clients",
		Delay:   2 * time.Minute,
		Impact:  "Some connections from unknown clients are delayed. Legitimate sending servers retry automatically.",
		Command: "`mxshieldctl status`",
	}
	packetFloodTopic = &Topic{
		Name:        "drops",
		Subject:     "packet flood",
		NeedsAction: true,
		Impact:      "Blocks stay in effect, but a wrong block may last until it expires or you remove it.",
		Command:     "`mxshieldctl top`",
	}
	serverFullTopic = &Topic{
		Name:        "full",
		Subject:     "mail server saturated",
		NeedsAction: true,
		Delay:       5 * time.Minute,
		Impact:      "All mail is delayed while this lasts.",
		Command:     "`mxshieldctl top`",
	}
	openRelayTopic = &Topic{
		Name:        "relay",
		Subject:     "mail server is an open relay",
		NeedsAction: true,
		Impact:      "If spammers abuse it, receiving servers will reject your mail.",
		Command:     "`mxshield-agent check`",
	}
	bruteForceTopic = &Topic{
		Name:       "guess",
		KeyIsLogin: true,
		Subject:    "brute-force attack on an account",
		Impact: "In a distributed attack, each attacking IP address is limited to one attempt per hour. " +
			"The account owner can still log in, but is blocked for an hour after mistyping the password on a new network.",
		Command: "`mxshieldctl accounts`",
	}
	suspiciousLoginTopic = &Topic{
		Name:        "login",
		KeyIsLogin:  true,
		Subject:     "login from a new network during a brute-force attack",
		NeedsAction: true,
		OneShot:     true,
		Command:     "`mxshieldctl accounts`",
	}
	compromisedTopic = &Topic{
		Name:        "hacked",
		KeyIsLogin:  true,
		Subject:     "possibly compromised account",
		NeedsAction: true,
		Command:     "`mxshieldctl accounts`",
		afterwards:  "The account may still be compromised. Change its password, unless you have already dealt with it.",
	}
	shieldOffTopic = &Topic{
		Name:        "off",
		Subject:     "filtering turned off",
		NeedsAction: true,
		Delay:       time.Hour,
		Impact:      "No packets are being dropped.",
		Command:     "`mxshieldctl on`",
	}
	suspendedPeerTopic = &Topic{
		Name:        "member",
		ClusterWide: true,
		Subject:     "cluster peer suspended",
		NeedsAction: true,
		Impact:      "Blocks from a suspended peer are not enforced on this node.",
		Command:     "`mxshieldctl peers`",
	}
	clusterSplitTopic = &Topic{
		Name:        "cluster",
		ClusterWide: true,
		Subject:     "most cluster peers unreachable",
		NeedsAction: true,
		Delay:       10 * time.Minute,
		Impact:      "This node keeps enforcing the blocks it already has and keeps trying to reconnect.",
		Command:     "`mxshieldctl peers`",
	}
	dnsListTopic = &Topic{
		Name:        "dnslist",
		ClusterWide: true,
		Subject:     "DNSBL suspended",
		NeedsAction: true,
		Delay:       time.Hour,
		Impact:      "The DNSBL causes no blocks while it is suspended. mxshield retests it periodically.",
		Command:     "`mxshieldctl status`",
	}
	feedTopic = &Topic{
		Name:        "feed",
		Subject:     "feed update failed or held",
		NeedsAction: true,
		Impact:      "The last good list stays active for one week.",
		Command:     "`mxshieldctl feed list`",
	}
	agentProblemTopic = &Topic{
		Name:        "agent",
		Subject:     "config, disk or internal error",
		NeedsAction: true,
		Delay:       time.Hour,
		Impact:      "mxshield keeps running, but some functions may be impaired.",
		Command:     "`mxshieldctl status` and `mxshield-agent check`",
	}

	// topics lists all topics, in the order in which simultaneous messages are sent.
	topics = []*Topic{
		attackTopic,
		ownAddressListedTopic,
		blockedSenderTopic,
		unreadLogsTopic,
		unenforcedTopic,
		floodTopic,
		packetFloodTopic,
		serverFullTopic,
		openRelayTopic,
		bruteForceTopic,
		suspiciousLoginTopic,
		compromisedTopic,
		shieldOffTopic,
		suspendedPeerTopic,
		clusterSplitTopic,
		dnsListTopic,
		feedTopic,
		agentProblemTopic,
	}
)

// topicNamed returns the topic with the given name, or nil if there is none.
func topicNamed(name string) *Topic {
	for _, t := range topics {
		if t.Name == name {
			return t
		}
	}
	return nil
}
