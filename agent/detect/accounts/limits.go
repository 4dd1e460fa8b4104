package accounts

import "time"

// These thresholds define a distributed brute-force attack. Networks with successful logins to the account are not
// counted, nor are sources with successful logins to any account.
const (
	// The source threshold must not be reached by legitimate devices. Five phones that retry an outdated password every
	// five minutes, each time from a different address of a mobile network, produce 60 addresses an hour.
	attackSourceThreshold = 80 // distinct sources per hour

	// The network threshold allows for five phones that each get a new IPv6 network about twenty times a day.
	attackNetworkThreshold = 150 // distinct networks per day

	// Once detected, an attack stays active while at least ongoingAttackThreshold distinct sources fail per hour.
	// Without this lower threshold, a slow attack would start and end every hour.
	ongoingAttackThreshold = attackSourceThreshold / 4

	// Once this node has seen minLocalFailingSources failing sources for a login, it adds the counts of its peers. Each
	// peer contributes at most maxSourcesPerPeer, so a peer that sends false counts can at most halve the attack
	// threshold.
	minLocalFailingSources = attackSourceThreshold / 4
	maxSourcesPerPeer      = attackSourceThreshold / 2
)

// BlockDuration is how long a source is blocked after using up its login attempts. It equals the time window in which
// failing sources are counted.
const BlockDuration = time.Hour

// An attemptLimit is the token bucket that limits a source's failed logins during an attack.
type attemptLimit struct {
	burst          int
	refillInterval uint32 // seconds until one more failure is allowed
}

// attemptLimits holds the limit on failed logins for each trust level, as {burst size, seconds per additional attempt}.
var attemptLimits = [...]attemptLimit{
	trustNone: {1, 3600}, // a source without any successful login gets one guess
	// Names such as "info" are under constant attack. A user who enters "info" instead of "info@example.org" when
	// setting up a phone needs a few attempts, because the mail client tries several login methods.
	trustUnknownName:  {4, 900},
	trustKnownNetwork: {5, 120}, // allows for typos, and for a phone that retries IMAP and SMTP every five minutes
	// After a password change, all devices in a household fail at once and again every few minutes, so this limit
	// allows 20 failures and one more every 30 seconds. It also keeps a user who shares a carrier-grade NAT address
	// with an attacker from being locked out.
	trustOwnNetwork: {20, 30},
}

const (
	// knownNetworkTTL is how long a network counts as known after a successful login from it.
	knownNetworkTTL = 30 * day

	// A source that logs in to at least minSharedSourceAccounts accounts is assumed to be shared by several users, such
	// as a webmail server, an office or a large household.
	minSharedSourceAccounts = 3

	// maxNewNetworksPerDay limits how many networks can become trusted in a day through logins to one account.
	// Otherwise an attacker with a valid account could gain trust for every network by logging in from it. Travelling
	// users stay below the limit.
	maxNewNetworksPerDay = 10

	// learningPeriod is how long after its first recorded login a Tracker has too little history to decide whether a
	// network is new for an account.
	learningPeriod = 7 * day

	// Two names that log in from one source within maxAliasLoginGap are assumed to belong to one mail client, which
	// sends a message by SMTP and then stores a copy by IMAP.
	maxAliasLoginGap = 2 // in seconds
)

// These limits bound the memory use of a Tracker.
const (
	maxAccounts          = 1 << 17 // tracked accounts; those with the oldest last login are evicted first
	maxLoginNetworks     = 32      // networks with successful logins per account
	maxFailureRecords    = 16      // clients with failed logins per account
	maxNameLen           = 254     // bytes in a login name
	maxCountedAccounts   = 2048    // accounts whose failures are counted
	maxCountedOtherNames = 512     // nonexistent names whose failures are counted
	maxAttemptBuckets    = 1 << 16 // token buckets for failed logins, one per login name and source
	maxEarlyFailures     = attackSourceThreshold + 4
	maxCases             = 1000
)

const (
	hour = 3600 // in seconds
	day  = 24 * hour

	// A failed login starts a new streak if more than failureStreakGap seconds have passed since the previous failure.
	// The gap is long enough to span a weekend, when offices are closed.
	failureStreakGap = 4 * day
)
