package accounts

import "time"

// These thresholds define a distributed brute-force attack. Networks with successful logins to the account are not
// counted, nor are sources with successful logins to any account.
const (
	// Five phones with an outdated password retry every five minutes. If each attempt comes from a different address of
	// a mobile network, that makes 60 addresses an hour, which must stay below the threshold.
	attackSourceThreshold = 80 // distinct sources per hour

	// The network threshold allows for five phones that each get a new IPv6 network about twenty times a day.
	attackNetworkThreshold = 150 // distinct networks per day

	// An active attack continues at a lower threshold. Otherwise a slow attack would start and end every hour.
	ongoingAttackThreshold = attackSourceThreshold / 4

	// Peers may contribute to the source count once this node has seen minLocalSources. Each contributes at most
	// maxPeerSources, so a lying peer can at most halve the threshold.
	minLocalSources = attackSourceThreshold / 4
	maxPeerSources  = attackSourceThreshold / 2
)

// BlockDuration is how long a source is blocked after using up its attempts. It equals the window in which sources are
// counted.
const BlockDuration = time.Hour

// An attemptLimit is the token bucket that limits a source's failed logins during an attack.
type attemptLimit struct {
	burst          int
	refillInterval uint32 // seconds until one more failure is allowed
}

// attemptLimits holds the limit for each trust level.
var attemptLimits = [...]attemptLimit{
	trustNone: {1, 3600}, // each address of an attacker gets one guess
	// Names such as "info" are under constant attack. A user who sets up a phone with info instead of info@example.org
	// needs a few attempts, because the mail client tries several login methods.
	trustUnknownName:  {4, 900},
	trustKnownNetwork: {5, 120}, // allows for typos, and for a phone that retries IMAP and SMTP every five minutes
	// After a password change, all devices of a family fail at once and again every few minutes. In addition, a user
	// who shares a carrier-grade NAT address with an attacker must not be locked out.
	trustOwnNetwork: {20, 30},
}

const (
	// knownNetworkTTL is how long a successful login makes its network a known one.
	knownNetworkTTL = 30 * day

	// A source that logs in to at least sharedSourceAccounts accounts is a webmail server, an office or a large family.
	sharedSourceAccounts = 3

	// maxNewNetworksPerDay prevents an attacker with a valid account from making every network a known one. A traveller
	// uses fewer new networks in a day.
	maxNewNetworksPerDay = 10

	// learningPeriod is the time after the first recorded login during which a Tracker cannot tell which networks are
	// new.
	learningPeriod = 7 * day

	// Two names that log in from one source within aliasLoginGap belong to one mail client, which sends a message and
	// then stores a copy.
	aliasLoginGap = 2 // in seconds
)

// These limits bound the memory use of a Tracker.
const (
	maxAccounts          = 1 << 17 // the accounts with the oldest last login are evicted first
	maxLoginNetworks     = 32      // networks with successful logins per account
	maxFailingNetworks   = 16      // networks with failed logins per account
	maxNameLen           = 254     // bytes in a login name
	maxCountedAccounts   = 2048    // accounts whose failures are counted
	maxCountedOtherNames = 512     // nonexistent names whose failures are counted
	maxAttemptBuckets    = 1 << 16 // token buckets of sources that may fail more than once
	maxEarlyFailures     = attackSourceThreshold + 4
	maxCases             = 1000
)

const (
	hour = 3600 // in seconds
	day  = 24 * hour

	// After failureStreakGap without a failure, the next one starts a new streak. The gap is long enough to span a
	// weekend, when offices are closed.
	failureStreakGap = 4 * day
)
