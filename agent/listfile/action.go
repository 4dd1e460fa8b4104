package listfile

import (
	"regexp"
	"slices"
	"strings"
)

// An action is what a list says to do with an entry.
type action uint8

const (
	noAction action = iota // the entry is only listed
	reject
	permit
	neutral  // the entry neither rejects nor permits, and is an exception to other entries: DUNNO, WARN, FILTER
	inactive // the entry has no effect, not even on other entries: a captcha, or a simulated or deleted ban
)

// An actionWord describes a word that names an action.
type actionWord struct {
	action action
	mta    bool   // the word is an action in access maps
	common bool   // the word is also a likely remark, so it is an action only among other actions
	arg    string // if not empty, text after the word is an argument only if it contains this string
}

// noArgument is the arg of actions that take no text. No line contains it.
const noArgument = "\n"

// actionWords holds the actions of Postfix's access(5) and postscreen_access_list, those of Sendmail's access_db, and
// their usual names in other tables. As in access(5), DEFER rejects and DISCARD does not.
var actionWords = func() map[string]actionWord {
	words := map[string]actionWord{}
	add := func(meaning actionWord, names string) {
		for name := range strings.FieldsSeq(names) {
			words[name] = meaning
		}
	}

	// Access maps.
	add(actionWord{action: reject, mta: true}, "reject defer")
	add(actionWord{action: permit, mta: true}, "ok permit")
	add(actionWord{action: permit, mta: true, common: true, arg: noArgument}, "relay")
	add(actionWord{action: neutral, mta: true}, "dunno discard warn")
	add(actionWord{action: neutral, mta: true, arg: noArgument}, "skip")
	add(actionWord{action: neutral, mta: true, common: true}, "hold info sleep")
	add(actionWord{action: neutral, mta: true, common: true, arg: ":"}, "filter prepend")
	add(actionWord{action: neutral, mta: true, common: true, arg: "@"}, "bcc redirect")

	// Other tables.
	add(actionWord{action: reject},
		"block blocked ban banned deny denied drop rejected blacklist blacklisted blocklist denylist")
	add(actionWord{action: permit},
		"allow allowed permitted whitelist whitelisted allowlist allowlisted trusted exempt")
	add(actionWord{action: permit, arg: noArgument}, "accept accepted pass trust white")
	add(actionWord{action: neutral, arg: noArgument},
		"ignore ignored bypass except exception exclude excluded greylist quarantine")
	add(actionWord{action: inactive}, "deleted removed delisted unban unbanned unblock unblocked")
	add(actionWord{action: inactive, arg: noArgument},
		"captcha challenge throttle simulated expired inactive disabled clear")
	add(actionWord{action: inactive, common: true, arg: noArgument}, "log monitor watch alert")
	add(actionWord{action: noAction, arg: noArgument}, "active enabled listed")
	return words
}()

// restrictionPrefixes start the names of Postfix's restrictions. Whether these reject depends on more than the address.
var restrictionPrefixes = []string{"permit_", "reject_", "check_", "defer_if_", "warn_if_"}

// certainty says how sure it is that a text is an action and not a remark.
type certainty uint8

const (
	remark    certainty = iota // "spam run", "relay probes"
	possible                   // "relay", "info stealer": the rest of the column decides
	probable                   // "ok since May": an action or an error, but never a remark
	replyCode                  // "550 go away", unless the column holds counts such as "550 attempts"
	certain                    // "OK", "allow", "REJECT spam"
)

// A label is the interpretation of a text that accompanies an address.
type label struct {
	action    action
	certainty certainty
	mta       bool // the text is in the syntax of an access map
}

// parseLabel interprets a text that accompanies an address.
func parseLabel(text string) label {
	word, arg := cutWord(strings.Trim(text, ` "'()-=:`))
	arg = strings.TrimSpace(arg)
	name := strings.ToLower(word)

	// Some actions of access maps are recognized by their form.
	tag, _, tagged := strings.Cut(word, ":")
	isRestriction := slices.ContainsFunc(restrictionPrefixes, func(p string) bool { return strings.HasPrefix(name, p) })
	switch {
	case tagged && tag == "ERROR": // Sendmail
		return label{action: reject, certainty: certain, mta: true}
	case tagged && tag == "QUARANTINE", tagged && tag == "DISCARD", isRestriction:
		return label{action: neutral, certainty: certain, mta: true}
	case isErrorCode(word) && arg != "":
		return label{action: reject, certainty: replyCode, mta: true}
	}

	meaning, known := actionWords[name]
	if !known {
		return label{}
	}

	isUpperCaseAction := meaning.mta && word == strings.ToUpper(word)
	argFits := arg == "" || strings.Contains(arg, meaning.arg)
	expectsArg := meaning.arg != "" || (meaning.mta && meaning.action == reject)

	l := label{action: meaning.action, certainty: possible, mta: meaning.mta}
	switch {
	case !argFits && !isUpperCaseAction:
		return label{}
	case !argFits:
	// The word is written like an action, but the text after it is not its argument.
	case isUpperCaseAction, arg == "" && !meaning.common, arg != "" && expectsArg:
		l.certainty = certain
	case arg != "" && meaning.action == permit, arg != "" && name == "dunno":
		l.certainty = probable
	}
	return l
}

// isErrorCode reports whether word is an SMTP reply code from 400 to 599.
func isErrorCode(word string) bool {
	return len(word) == 3 && isNumber(word) && strings.ContainsAny(word[:1], "45")
}

// actionOfWord returns the action that word names, or noAction if it may be a remark.
func actionOfWord(word string) action {
	if meaning := actionWords[strings.ToLower(word)]; !meaning.common {
		return meaning.action
	}
	return noAction
}

func isNumber(s string) bool { return s != "" && strings.Trim(s, "0123456789") == "" }

// These patterns match the names of ipsets, JSON fields and columns that say what their entries are for.
var (
	inactiveName = regexp.MustCompile(`(^|[^a-z])(deleted|removed|expired|disabled|simulated|unban|unblock)`)
	rejectName   = regexp.MustCompile(`blacklist|blocklist|` +
		`(^|[^a-z])(black|block|deny|denied|drop|reject|ban(s|ned|list)?($|[^a-z]))`)
	permitName = regexp.MustCompile(`whitelist|allowlist|(^|[^a-z])((not?|never|dont)[-_]?(block|ban)|` +
		`white|allow|trust|permit|ignore|exempt|except|exclu|safe|wl($|[^a-z]))`)
	negatedName = regexp.MustCompile(`(not?|dis|un|non)[-_]?(allow|trust|permit|white)`)
)

// actionOfName returns the action that a name such as "whitelist" or "perm_bans" implies.
func actionOfName(name string) action {
	name = strings.ToLower(name)
	switch {
	case inactiveName.MatchString(name):
		return inactive
	case negatedName.MatchString(name):
		return reject
	case permitName.MatchString(name):
		return permit
	case rejectName.MatchString(name):
		return reject
	}
	return noAction
}

// actionOfFlag returns the action that a Boolean column or JSON field implies, such as "whitelisted: true" or
// "enabled: no". It returns noAction for other fields.
func actionOfFlag(name, value string) action {
	var isTrue bool
	switch strings.ToLower(value) {
	case "true", "yes", "y", "1":
		isTrue = true
	case "false", "no", "n", "0":
	default:
		return noAction
	}

	name = strings.ToLower(name)
	meaning, known := actionWords[strings.TrimLeft(strings.TrimPrefix(name, "is"), "_")]
	switch {
	case name == "queued_for_unban" && isTrue: // mailcow
		return inactive
	case !known || meaning.common:
		return noAction
	case isTrue:
		return meaning.action
	case meaning.action == reject || meaning.action == noAction:
		return inactive
	case meaning.action == permit:
		return reject
	}
	return noAction
}

// These are the names of table columns and JSON fields that must hold an action, and of those that hold free text.
var (
	actionNames = []string{"action", "policy", "verdict", "decision", "disposition", "remediation"}
	remarkNames = []string{
		"reason", "comment", "remark", "note", "description", "message", "name", "scenario", "category", "cause", "tag",
	}
)

func isActionName(name string) bool { return slices.Contains(actionNames, strings.ToLower(name)) }

func isRemarkName(name string) bool {
	singular := strings.TrimSuffix(strings.ToLower(name), "s")
	return slices.Contains(remarkNames, singular)
}
