package anomaly

import "math"

// A signal is a behaviour that is more frequent for a compromised account than for its owner.
type signal uint8

const (
	sigNewRecipient     signal = iota // no local account has sent mail to the recipient before
	sigDeliveryFailure                // a new recipient does not exist or rejects the mail
	sigRoamingRecipient               // a new recipient while the account is used from a new network
	sigNewProvider                    // the day's first use of a network whose provider is new to the account
	sigNewNetwork                     // the day's first use of a new network of a known provider
	sigUnusualHour                    // the first mail in an hour in which the account has never sent
	// numRateSignals counts the signals above, which are scored by comparison with the account's usual rates.
	numRateSignals
	sigHighVolume = numRateSignals // more recipients in an hour than ever before
	numSignals    = sigHighVolume + 1
)

// signalModel holds the parameters of all signals. The presence or absence of a signal changes the odds that the
// account is compromised by the likelihood ratio
//
//	(rate for a compromised account) / (rate in the account's own baseline)
//
// The logarithm of this ratio is the evidence in bits. The baseline is the account's behaviour on earlier days. An
// alarm requires alarmThresholdPoints from all signals together.
//
// For example, suppose that 3% of an account's mail to new recipients usually fails, against 20% of spam. Each failure
// is then log2(0.2/0.03) = 2.7 bits of evidence and adds 14 points. Each success is log2(0.8/0.97) = -0.28 bits and
// takes 1.4 points away.
var signalModel = [numSignals]struct {
	name            string  // value of "sign" in JSON, which must not change
	compromisedRate float64 // probability of the signal for a compromised account
	defaultRate     float64 // probability for legitimate accounts, used until this host's own rate is learned
	minRate         float64 // lower bound of an account's baseline rate

	// priorWeight is the number of observations that the host-wide rate counts as when it is averaged with an account's
	// own rate.
	priorWeight float64

	pointsPerBit float64 // points per bit of evidence
	maxCredit    float64 // how far the score may fall below zero; a negative score does not offset other signals
	maxPoints    float64 // maximum positive score of this signal
}{
	// Spammers send to arbitrary addresses. The recipients of one mailing are not independent observations, so each new
	// recipient earns few points.
	sigNewRecipient: {
		name: "strangers", compromisedRate: 0.95, defaultRate: 0.3, minRate: 0.1,
		priorWeight: 50, pointsPerBit: 1, maxPoints: 25,
	},
	// Spam often fails, because purchased or guessed address lists are outdated and large providers reject it.
	// Legitimate mail to an old address book has failures too, and in a large mailing a few of them coincide by chance.
	// Earlier successful deliveries therefore earn credit.
	sigDeliveryFailure: {
		name: "failures", compromisedRate: 0.2, defaultRate: 0.03, minRate: 0.03,
		priorWeight: 100, pointsPerBit: 5, maxCredit: 30, maxPoints: 150,
	},
	// A travelling user also logs in from new networks, but unlike an attacker sends mail to known recipients.
	sigRoamingRecipient: {
		name: "strangers from a new network", compromisedRate: 0.95, defaultRate: 0.3, minRate: 0.1,
		priorWeight: 50, pointsPerBit: 0.35, maxPoints: 45,
	},
	// A login from one new provider indicates travel or a new phone. Several new providers in one day indicate a
	// botnet.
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
	alarmThresholdPoints = 100
	alarmEndPoints       = 50 // an alarm ends when the score falls below this

	usualNetworkMargin = 45 // added to the alarm threshold if the account logs in from its usual networks
	knownClientMargin  = 90 // added to the alarm threshold if the account uses a known mail client
	// maxMailingSize is the largest number of new recipients for which a known mail client raises the alarm threshold.
	// An attacker who has stolen the password or controls the mail client sends to more recipients than this.
	maxMailingSize = 500
	// maxBccMessages is how many messages to new recipients a known mail client may send without an alarm, whatever
	// their number of recipients. This allows a Bcc mailing to an old list.
	maxBccMessages = 5

	// fullRoamingPoints is the score from new networks at which an account completely loses the higher alarm threshold
	// that applies in its usual networks. Logging in from one hotel scores about two thirds of this value.
	fullRoamingPoints = 60
	// programThresholdReduction is subtracted from the alarm threshold for machines and programs, because they have no
	// logins that could score points for new networks.
	programThresholdReduction = 25
	// minRoamingPoints is the score from new networks at which an account counts as being away from its usual ones.
	minRoamingPoints = 20

	// warmupMargin is added to the alarm threshold for the first warmupDays after this host's first observed message,
	// while all recipients and networks are still new.
	warmupMargin  = 40
	warmupDays    = 3
	halfLifeHours = 24 // half-life of an account's score

	networkLearningDays = 7 // days in which a new account's usual networks are learned
	// learningNetworkPoints is the score for each new provider, other than the first, while an account's usual networks
	// are being learned.
	learningNetworkPoints = 5

	// ignoredAlarmTimeout is the time in seconds after which an alarm that no operator has cleared counts as ignored.
	// From then on, the account's activity is added to its baseline again.
	ignoredAlarmTimeout = 7 * day
)

// points returns the score for one observation of the signal, which is negative or zero if the signal is absent.
// usualRate is the rate of the signal in the account's baseline.
func (s signal) points(present bool, usualRate float64) float64 {
	model := &signalModel[s]

	// If the account's usual rate is as high as that of a compromised one, the ratio is 1 and scores no points.
	usualRate = min(max(usualRate, model.minRate), model.compromisedRate)
	if present {
		return model.pointsPerBit * math.Log2(model.compromisedRate/usualRate)
	}
	return model.pointsPerBit * math.Log2((1-model.compromisedRate)/(1-usualRate))
}
