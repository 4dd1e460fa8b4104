package anomaly

import "math"

// A signal is a behaviour that is more frequent for a compromised account than for its owner.
type signal uint8

const (
	sigNewRecipient     signal           = iota // no local account has sent mail to the recipient before
	sigDeliveryFailure                          // a new recipient does not exist or rejects the mail
	sigRoamingRecipient                         // a new recipient while the account is used from a new network
	sigNewProvider                              // the day's first use of a network whose provider is new to the account
	sigNewNetwork                               // the day's first use of a new network of a known provider
	sigUnusualHour                              // the first mail in an hour in which the account has never sent
	numRateSignals                              // the preceding signals are scored against the account's own rates
	sigHighVolume       = numRateSignals        // more recipients in an hour than ever before
	numSignals          = sigHighVolume + 1
)

// signalModel holds the parameters of all signals. The presence or absence of a signal changes the odds that the
// account is compromised by the likelihood ratio
//
//	(rate for a compromised account) / (rate in the account's own baseline)
//
// The logarithm of this ratio is the evidence in bits. An alarm requires alarmPoints from all signals together.
var signalModel = [numSignals]struct {
	name            string  // name shown to operators
	compromisedRate float64 // rate for a compromised account
	defaultRate     float64 // initial rate for legitimate accounts, until the site's is learned
	minRate         float64 // lower bound of an account's baseline rate
	priorWeight     float64 // observations at which the account's rate weighs as much as the site's
	pointsPerBit    float64 // points per bit of evidence
	maxCredit       float64 // limit of the negative score, which does not offset other signals
	maxPoints       float64 // limit of the positive score
}{
	// Spammers send to arbitrary addresses. The recipients of one mailing are correlated, so each carries little
	// evidence.
	sigNewRecipient: {
		name: "strangers", compromisedRate: 0.95, defaultRate: 0.3, minRate: 0.1,
		priorWeight: 50, pointsPerBit: 1, maxPoints: 25,
	},
	// Bought and guessed address lists are outdated, and large providers reject spam. A Christmas mailing to an old
	// address book has failures too. In a large mailing a few failures coincide by chance, so earlier successful
	// deliveries earn credit.
	sigDeliveryFailure: {
		name: "failures", compromisedRate: 0.2, defaultRate: 0.03, minRate: 0.03,
		priorWeight: 100, pointsPerBit: 5, maxCredit: 30, maxPoints: 150,
	},
	// A travelling user sends mail to known recipients.
	sigRoamingRecipient: {
		name: "strangers from a new network", compromisedRate: 0.95, defaultRate: 0.3, minRate: 0.1,
		priorWeight: 50, pointsPerBit: 0.35, maxPoints: 45,
	},
	// One new provider indicates travel or a new phone. Several in one day indicate a botnet.
	sigNewProvider: {
		name: "new networks", compromisedRate: 0.9, defaultRate: 0.1, minRate: 0.05,
		priorWeight: 10, pointsPerBit: 12, maxPoints: 60,
	},
	// Many providers assign their customers a new address every day. For those accounts, a new network is no evidence.
	sigNewNetwork: {
		name: "other networks", compromisedRate: 0.9, defaultRate: 0.3, minRate: 0.05,
		priorWeight: 10, pointsPerBit: 8, maxPoints: 40,
	},
	// An attacker in another time zone is active at other hours, but so is a travelling user.
	sigUnusualHour: {
		name: "unusual hour", compromisedRate: 0.5, defaultRate: 0.05, minRate: 0.05,
		priorWeight: 20, pointsPerBit: 3, maxPoints: 15,
	},
	// Each doubling of the hourly peak counts as one bit. Invitations and first newsletters also raise the volume and
	// go to new recipients.
	sigHighVolume: {name: "many recipients", pointsPerBit: 10, maxPoints: 30},
}

const (
	alarmPoints        = 100
	alarmEndPoints     = 50 // an alarm ends when the score falls below this
	usualNetworkMargin = 45 // raises the threshold for a login from its usual networks
	knownClientMargin  = 90 // raises the threshold for a login that uses a known mail client
	// maxMailingSize is the number of new recipients up to which knownClientMargin applies. An attacker who has stolen
	// the password or controls the mail client does not stop there.
	maxMailingSize = 500
	// maxBccMessages is how many messages to new recipients a known mail client may send without an alarm, whatever
	// their number of recipients. This allows a Bcc mailing to an old list.
	maxBccMessages = 5
	// fullRoamingPoints is the network score at which usualNetworkMargin shrinks to zero. One hotel scores about two
	// thirds of it.
	fullRoamingPoints     = 60
	programDiscount       = 25 // lowers the threshold for machines and programs, which have no network signals
	minRoamingPoints      = 20 // network score from which an account counts as roaming
	warmupMargin          = 40 // raises the threshold in this host's first days, when everything is new
	warmupDays            = 3
	halfLifeHours         = 24      // half-life of an account's score
	networkLearningDays   = 7       // days in which a new account's usual networks are learned
	learningNetworkPoints = 5       // points for each network but the first during networkLearningDays
	alarmAcceptanceDelay  = 7 * day // seconds after which the activity of an ignored alarm joins the baseline
)

// points returns the score for one observation of the signal, for an account whose baseline rate is own.
func (s signal) points(present bool, own float64) float64 {
	t := &signalModel[s]
	own = min(max(own, t.minRate), t.compromisedRate) // what an account always does is no evidence
	if present {
		return t.pointsPerBit * math.Log2(t.compromisedRate/own)
	}
	return t.pointsPerBit * math.Log2((1-t.compromisedRate)/(1-own))
}
