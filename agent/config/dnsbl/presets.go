package dnsbl

import "github.com/mxshield/mxshield/agent/lib/resolve"

// This file holds what the agent knows about well-known lists: the meaning of their return codes, the points that each
// code adds to a client's score, the answers that are errors, and the lists that no longer exist.

const publicResolverHint = "use your own non-forwarding resolver (Unbound, BIND), or a registered access key"

// commonErrors are the error codes that most lists use. Spamhaus documents them under "return codes" on
// docs.spamhaus.com.
var commonErrors = []errorCode{
	{
		pattern: mustPattern("127.255.255.250"),
		reason:  "the list reports that the access key is disabled (127.255.255.250)",
		hint:    "check your account with the list operator",
	},
	{
		pattern: mustPattern("127.255.255.251"),
		reason:  "the list reports that the access key belongs to another account (127.255.255.251)",
		hint:    "check your account with the list operator",
	},
	{
		pattern: mustPattern("127.255.255.252"),
		reason:  "the list reports an invalid zone name (127.255.255.252)",
		hint:    "check the zone name and the access key",
	},
	{
		pattern: mustPattern("127.255.255.254"),
		reason: "the list rejects queries from public or open resolvers, and from resolvers without a PTR record " +
			"(127.255.255.254)",
		hint: publicResolverHint,
	},
	{
		pattern: mustPattern("127.255.255.255"),
		reason:  "the list reports too many queries or a missing registration (127.255.255.255)",
		hint:    "send fewer queries, register with the list operator, or use a registered access key",
	},
	{
		pattern: mustPattern("127.255.255.[0..255]"),
		reason:  "the list returns an error code (127.255.255.x)",
		hint:    publicResolverHint,
	},
	{
		pattern: mustPattern("127.0.0.255"),
		reason:  "the list reports that the query limit is exceeded (127.0.0.255)",
		hint:    "register with the list operator, or send fewer queries",
	},
	{
		pattern: mustPattern("127.0.1.255"),
		reason:  "the list covers domain names, not IP addresses (127.0.1.255)",
		hint:    "remove this zone from the config",
	},
	{
		pattern: mustPattern("127.0.2.255"),
		reason:  "the list covers domain names, not IP addresses (127.0.2.255)",
		hint:    "remove this zone from the config",
	},
	{
		pattern: mustPattern("127.0.0.1"),
		reason:  "the list returns 127.0.0.1, which means that it rejected the query",
		hint:    publicResolverHint,
	},
}

// newCode returns a Code. Negative points are a credit for the client.
func newCode(pattern string, points float64, description string) Code {
	return Code{Pattern: mustPattern(pattern), Points: points, Description: description}
}

// The PBL lists end-user ranges by policy. A listing is not evidence of abuse.
var pblCodes = []Code{{Pattern: mustPattern("127.0.0.[10..11]"), Description: "PBL", isPolicy: true}}

// zenCodes are the return codes of Spamhaus ZEN, which combines several of its lists.
var zenCodes = []Code{
	newCode("127.0.0.2", 80, "SBL"),
	newCode("127.0.0.3", 60, "CSS"),
	newCode("127.0.0.4", 60, "XBL"),
	newCode("127.0.0.9", 100, "DROP"),
	pblCodes[0],
	newCode("127.0.0.30", 100, "BCL"),
}

const spamhausDelistURL = "https://check.spamhaus.org/results/?query={}"

// presets are the built-in DNSBLs and DNSWLs, with the meanings of their return codes. The points are chosen so that,
// with a block threshold of 100, one list alone rarely causes a block.
var presets = []List{
	{
		Zone:      "zen.spamhaus.org",
		DelistURL: spamhausDelistURL,
		Codes:     zenCodes,
		hint:      publicResolverHint,
	},
	{
		Zone:      "zen.dq.spamhaus.net",
		DelistURL: spamhausDelistURL,
		Codes:     zenCodes,
		NeedsKey:  true,
	},
	{
		Zone:      pblZone,
		DelistURL: spamhausDelistURL,
		Codes:     pblCodes,
		hint:      publicResolverHint,
	},
	{
		Zone:      "authbl.dq.spamhaus.net",
		DelistURL: spamhausDelistURL,
		Codes:     []Code{newCode("127.0.0.20", 60, "AuthBL")},
		NeedsKey:  true,
	},
	{
		Zone:      "bl.spamcop.net",
		DelistURL: "https://www.spamcop.net/bl.shtml?{}",
		Codes:     []Code{newCode("127.0.0.2", 40, "SpamCop")},
	},
	{
		Zone:      "psbl.surriel.com",
		DelistURL: "https://psbl.org/listing?ip={}",
		Codes:     []Code{newCode("127.0.0.2", 35, "PSBL")},
	},
	{
		Zone:              "b.barracudacentral.org",
		DelistURL:         "https://www.barracudacentral.org/rbl/removal-request/{}",
		Codes:             []Code{newCode("127.0.0.2", 45, "Barracuda")},
		hint:              "register your resolver's IP address at barracudacentral.org",
		needsRegistration: true,
	},
	{
		Zone:      "bl.blocklist.de",
		DelistURL: "https://www.blocklist.de/en/delist.html?ip={}",
		Codes:     []Code{newCode("127.0.0.[2..30]", 35, "blocklist.de")},
	},
	{
		Zone:      "dnsbl-1.uceprotect.net",
		DelistURL: "https://www.uceprotect.net/en/rblcheck.php",
		Codes:     []Code{newCode("127.0.0.2", 25, "UCEPROTECT-1")},
	},
	// Mailspike's codes 127.0.0.13 to 127.0.0.16 are neutral.
	{
		Zone:      "rep.mailspike.net",
		DelistURL: "https://mailspike.org/",
		Codes: []Code{
			newCode("127.0.0.10", 50, "Mailspike worst"),
			newCode("127.0.0.11", 40, "Mailspike very bad"),
			newCode("127.0.0.12", 25, "Mailspike bad"),
			newCode("127.0.0.[13..16]", 0, "Mailspike neutral"),
			newCode("127.0.0.17", -10, "Mailspike fair"),
			newCode("127.0.0.18", -20, "Mailspike good"),
			newCode("127.0.0.19", -30, "Mailspike very good"),
			newCode("127.0.0.20", -40, "Mailspike excellent"),
		},
	},
	// DroneBL returns the class of abuse in the last octet (dronebl.org/classes). Published descriptions of the classes
	// differ, so only the classes on which they all agree get points. On this list, 127.0.0.1 and 127.0.0.255 are
	// classes, not error codes.
	{
		Zone:      "dnsbl.dronebl.org",
		DelistURL: "https://dronebl.org/lookup?ip={}",
		Codes: []Code{
			newCode("127.0.0.3", 40, "IRC drone"),
			newCode("127.0.0.8", 50, "SOCKS proxy"),
			newCode("127.0.0.9", 50, "HTTP proxy"),
			newCode("127.0.0.13", 45, "brute force"),
			newCode("127.0.0.6", 0, "spambot or worm"),
			newCode("127.0.0.7", 0, "DDoS drone"),
			newCode("127.0.0.[15..16]", 0, "compromised router or worm"),
			newCode("127.0.0.17", 0, "botnet, experimental"),
			newCode("127.0.0.19", 0, "abused VPN"),
			newCode("127.0.0.[2;4..5;10..12;14;18]", 0, "other class"),
			newCode("127.0.0.1", 0, "test"),
			newCode("127.0.0.255", 0, "uncategorized"),
		},
		nonErrorCodes: mustPattern("127.0.0.[1;255]"),
	},
	// DNSWL returns 127.0.<category>.<trust level>. Category 10 is special: the test entry returns 127.0.10.0, and a
	// client over the query limit gets 127.0.10.1 to 127.0.10.3 for every address (dnswl.org, "Over limit").
	{
		Zone: "list.dnswl.org",
		Codes: []Code{
			newCode("127.0.[2..15;20].0", 0, "DNSWL none"),
			newCode("127.0.[2..15;20].1", -20, "DNSWL low"),
			newCode("127.0.[2..15;20].2", -60, "DNSWL medium"),
			newCode("127.0.[2..15;20].3", -100, "DNSWL high"),
		},
		errorCodes: []errorCode{{
			pattern: mustPattern("127.0.10.[1..3]"),
			reason:  "the list reports that the query limit is exceeded (127.0.10.x)",
			hint:    "register with the list operator, or send fewer queries",
		}},
	},
	{
		Zone:      "hostkarma.junkemailfilter.com",
		DelistURL: "https://ipadmin.junkemailfilter.com/remove.php?ip={}",
		Codes: []Code{
			newCode("127.0.0.1", -20, "white"),
			newCode("127.0.0.2", 40, "black"),
			newCode("127.0.0.3", 0, "yellow"),
			newCode("127.0.0.4", 15, "brown"),
			newCode("127.0.0.5", 0, "no blacklist"),
		},
		nonErrorCodes:          mustPattern("127.0.0.1"),
		LacksUnlistedTestEntry: true,
	},
	// The last octet of the return code is a bit mask in bl.score.senderscore.com and a score in score.senderscore.com.
	// Sender Score allows 10,000 free queries in 30 days.
	{
		Zone:                   "bl.score.senderscore.com",
		DelistURL:              "https://senderscore.org/",
		Codes:                  []Code{newCode("127.0.0.[1..254]", 30, "Sender Score blocklist")},
		nonErrorCodes:          mustPattern("127.0.0.1"),
		LacksUnlistedTestEntry: true,
		hint:                   "register at senderscore.org",
		DailyBudget:            senderScoreDailyBudget,
	},
	{
		Zone:      "score.senderscore.com",
		DelistURL: "https://senderscore.org/",
		Codes: []Code{
			newCode("127.0.4.[0..9]", 40, "score below 10"),
			newCode("127.0.4.[10..29]", 15, "score below 30"),
			newCode("127.0.4.[30..79]", 0, "score 30 to 79"),
			newCode("127.0.4.[80..89]", -10, "score above 80"),
			newCode("127.0.4.[90..100]", -20, "score above 90"),
		},
		LacksListedTestEntry:   true,
		LacksUnlistedTestEntry: true,
		hint:                   "register at senderscore.org",
		DailyBudget:            senderScoreDailyBudget,
	},
}

const senderScoreDailyBudget = 300 // maximum number of queries to Sender Score per day

// defunctLists maps the zones of lists that no longer exist to an explanation.
var defunctLists = map[string]string{
	"dnsbl.sorbs.net":         "SORBS was shut down in June 2024",
	"ix.dnsbl.manitu.net":     "NiX Spam has been empty since January 2025",
	"dnsbl.ahbl.org":          "AHBL was shut down in 2015",
	"combined.njabl.org":      "NJABL was shut down in 2013",
	"dnsbl.njabl.org":         "NJABL was shut down in 2013",
	"relays.ordb.org":         "ORDB was shut down in 2006",
	"bl.spamcannibal.org":     "SpamCannibal was shut down in 2018",
	"db.wpbl.info":            shutDownMessage,
	"dnsbl.inps.de":           shutDownMessage,
	"ubl.unsubscore.com":      shutDownMessage,
	"virbl.bit.nl":            shutDownMessage,
	"dnsbl.cyberlogic.net":    shutDownMessage,
	"bl.emailbasura.org":      shutDownMessage,
	"megarbl.net":             shutDownMessage,
	"dul.ru":                  shutDownMessage,
	"spamtrap.drbl.drand.net": shutDownMessage,
}

const shutDownMessage = "this list was shut down"

// DefunctReason returns an explanation if the list was shut down, and "" otherwise.
func (l *List) DefunctReason() string {
	for defunctZone, reason := range defunctLists {
		if resolve.InDomain(l.Zone, defunctZone) {
			return reason
		}
	}
	return ""
}

// presetFor returns the built-in list with the given zone, or the zero List if there is none.
func presetFor(zone string) List {
	for _, preset := range presets {
		if preset.Zone == zone {
			return preset
		}
	}
	return List{}
}

// Presets returns the zones of the built-in DNSBLs and DNSWLs.
func Presets() (names []string) {
	for _, p := range presets {
		names = append(names, p.Zone)
	}
	return names
}
