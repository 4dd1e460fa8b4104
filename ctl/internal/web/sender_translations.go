package web

import (
	"cmp"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// This file has the translations of the page for blocked senders. The texts are written for people who run a mail
// server or only have an account on one, and who have never heard of mxshield.

// senderPage holds the block status or notice that sender.html shows.
type senderPage struct {
	Lang                  string
	CSSClass, Icon        string
	Headline, Text        string
	ExpiryText            string
	AdviceHeading, Advice string
	DelistText            string // explains how the block can be lifted
	DelistButton          string // label of the delisting button; empty if self-service delisting is not allowed
	Contact               string // contact details of this site; empty if unknown
}

// blockReason explains why a sender is blocked and what the sender should check.
type blockReason struct{ explanation, advice string }

// notice is the text of a page that shows no block, such as an error page.
type notice struct{ headline, text string }

type noticeKind int

const (
	noticeInvalidLink noticeKind = iota
	noticeAgentDown
	noticeRateLimited
	noticeCrossSite
)

// language holds all texts of the page for blocked senders in one language.
type language struct {
	code                 string
	blockedHeadline      string // format string that takes the IP address
	networkBlockedFormat string // format string that takes the IP address and the blocked network
	dateLayout           string // layout for time.Format
	expiryFormat         string // format string that takes the expiry time and the time remaining
	noExpiryText         string
	timeUnits            [3][2]string // singular and plural forms of minutes, hours and days
	adviceHeading        string
	delistButton         string // format string that takes the IP address
	contactFormat        string // format string that takes the contact address
	delistOffer          string
	notBlocked           notice // the headline is a format string that takes the IP address
	delistDenied         map[control.DelistDenial]string
	reasons              map[block.Cause]blockReason
	notices              [4]notice
	defaultReason        blockReason
	landing              *landingTexts
}

var english = language{
	code:                 "en",
	landing:              &landingEnglish,
	blockedHeadline:      "We refuse mail from %s",
	networkBlockedFormat: "%s belongs to the network %s, which we block as a whole.",
	dateLayout:           "2\u00a0Jan\u00a02006, 15:04\u00a0UTC",
	expiryFormat:         "The block ends by itself on %s (%s). Your server can deliver its mail then.",
	noExpiryText:         "The block has no end.",
	timeUnits:            [3][2]string{{"in a minute", "in %d minutes"}, {"in an hour", "in %d hours"}, {"in a day", "in %d days"}},
	adviceHeading:        "What you can do",
	delistButton:         "Let %s in now",
	contactFormat:        "To reach us: %s",
	delistOffer:          "We know your server, so you can end the block now. Mend the cause first: if it goes on, we block it again, sooner and for longer. This button works once a month.",
	notBlocked:           notice{"We do not block %s", "Send your mail again, or wait: most servers try again within an hour. If it is refused again, the new error message says why."},
	delistDenied: map[control.DelistDenial]string{
		control.StaysByHand:  "Only we can end this block. Ask the person whom you want to reach, by phone or from another mail address.",
		control.StaysLogins:  "Only we can end this block. Ask the people who run the mail server here.",
		control.StaysUnknown: "If it is urgent, ask the person whom you want to reach, by phone or from another mail address. We can end the block.",
		control.StaysMonth:   "Your network was let in by this page less than a month ago. Now only we can end the block: ask the person whom you want to reach, by phone or from another mail address.",
		control.StaysToday:   "You could end the block here, but many others did so today. Try again tomorrow.",
	},
	reasons: map[block.Cause]blockReason{
		block.Dictionary:    {"It sent mail to addresses that do not exist here.", "Look for a hacked account or web form that sends spam, for old addresses on a mailing list, and for a forwarder that passes spam on."},
		block.DNSBL:         {"Public lists name it as a source of spam.", "Look for a hacked account or an infected computer. Then ask these lists to remove the address: others refuse your mail too."},
		block.RelayProbe:    {"It tried to send mail to others through our server.", "Check where your server delivers mail for other domains. If that is right, look for a hacked account or an infected computer."},
		block.AuthBrute:     {"Somebody there tried to log in with a wrong password.", "Look for a phone or a program with an old password, and for an infected computer."},
		block.Complaint:     {"It sent mail that people here do not want.", "Write only to those who asked for it, take bought and collected addresses out of your lists, and look for a hacked account that sends spam."},
		block.ProtocolAbuse: {"It behaved as programs of spammers do.", "Look for an infected computer behind this address. If it was your mail server, check its settings."},
		block.Flood:         {"It opened far too many connections.", "Look for mail that runs in circles, for a server that tries again too often, and for an infected computer."},
		block.Feed:          {"It stands on a list of attackers.", "Look for an infected computer behind this address. If the address is new to you, tell your provider."},
		block.Manual:        {"Somebody here blocked it by hand.", "Look for a hacked account that sends spam."},
	},
	defaultReason: blockReason{"It behaved as servers of spammers do.", "Look for a hacked account or an infected computer."},
	notices: [4]notice{
		noticeInvalidLink: {"This link does not work", "It is too old, or a part of it is missing. Copy the whole link from the newest error message."},
		noticeAgentDown:   {"We cannot look it up now", "Try again in a few minutes."},
		noticeRateLimited: {"Too many questions at once", "Try again in a minute."},
		noticeCrossSite:   {"Nothing was changed", "Another web site sent this request. Open the link in your error message, and press the button there."},
	},
}

var german = language{
	code:                 "de",
	landing:              &landingGerman,
	blockedHeadline:      "Wir nehmen keine Mail von %s an",
	networkBlockedFormat: "%s gehört zum Netz %s, das wir als Ganzes sperren.",
	dateLayout:           "2.1.2006, 15:04\u00a0UTC",
	expiryFormat:         "Die Sperre endet von selbst am %s (%s). Dann kann Ihr Server seine Mail zustellen.",
	noExpiryText:         "Die Sperre hat kein Ende.",
	timeUnits:            [3][2]string{{"in einer Minute", "in %d Minuten"}, {"in einer Stunde", "in %d Stunden"}, {"in einem Tag", "in %d Tagen"}},
	adviceHeading:        "Was Sie tun können",
	delistButton:         "%s jetzt freigeben",
	contactFormat:        "So erreichen Sie uns: %s",
	delistOffer:          "Wir kennen Ihren Server. Deshalb können Sie die Sperre selbst beenden. Beheben Sie zuerst die Ursache: Sonst sperren wir ihn wieder, schneller und für länger. Dieser Knopf wirkt einmal im Monat.",
	notBlocked:           notice{"%s ist nicht gesperrt", "Senden Sie Ihre Mail noch einmal, oder warten Sie: Die meisten Server versuchen es innerhalb einer Stunde wieder. Wird sie erneut abgelehnt, steht der Grund in der neuen Fehlermeldung."},
	delistDenied: map[control.DelistDenial]string{
		control.StaysByHand:  "Diese Sperre können nur wir beenden. Fragen Sie die Person, die Sie erreichen wollen: am Telefon oder von einer anderen Mailadresse aus.",
		control.StaysLogins:  "Diese Sperre können nur wir beenden. Fragen Sie die Betreiber des Mailservers hier.",
		control.StaysUnknown: "Wenn es eilt, fragen Sie die Person, die Sie erreichen wollen: am Telefon oder von einer anderen Mailadresse aus. Wir können die Sperre beenden.",
		control.StaysMonth:   "Ihr Netz wurde vor weniger als einem Monat über diese Seite freigegeben. Jetzt können nur wir die Sperre beenden: Fragen Sie die Person, die Sie erreichen wollen, am Telefon oder von einer anderen Mailadresse aus.",
		control.StaysToday:   "Sie könnten die Sperre hier beenden, aber das haben heute schon viele andere getan. Versuchen Sie es morgen wieder.",
	},
	reasons: map[block.Cause]blockReason{
		block.Dictionary:    {"Von dort kam Mail an Adressen, die es hier nicht gibt.", "Suchen Sie nach einem gehackten Konto oder Webformular, das Spam verschickt, nach alten Adressen in einem Verteiler und nach einer Weiterleitung, die auch Spam weiterleitet."},
		block.DNSBL:         {"Öffentliche Listen nennen diese Adresse als Quelle von Spam.", "Suchen Sie nach einem gehackten Konto oder einem infizierten Rechner. Bitten Sie dann die Listen, die Adresse zu streichen: Auch andere lehnen Ihre Mail ab."},
		block.RelayProbe:    {"Von dort sollte Mail über unseren Server an andere gehen.", "Prüfen Sie, wohin Ihr Server Mail für andere Domains zustellt. Stimmt das, suchen Sie nach einem gehackten Konto oder einem infizierten Rechner."},
		block.AuthBrute:     {"Dort hat jemand ein falsches Passwort eingegeben.", "Suchen Sie nach einem Telefon oder Programm mit einem alten Passwort und nach einem infizierten Rechner."},
		block.Complaint:     {"Von dort kam Mail, die hier niemand will.", "Schreiben Sie nur denen, die darum gebeten haben, nehmen Sie gekaufte und gesammelte Adressen aus Ihren Verteilern, und suchen Sie nach einem gehackten Konto, das Spam verschickt."},
		block.ProtocolAbuse: {"Es verhielt sich wie ein Programm von Spammern.", "Suchen Sie nach einem infizierten Rechner hinter dieser Adresse. War es Ihr Mailserver, prüfen Sie seine Einstellungen."},
		block.Flood:         {"Von dort kamen viel zu viele Verbindungen.", "Suchen Sie nach Mail, die im Kreis läuft, nach einem Server, der es zu oft wieder versucht, und nach einem infizierten Rechner."},
		block.Feed:          {"Die Adresse steht auf einer Liste von Angreifern.", "Suchen Sie nach einem infizierten Rechner hinter dieser Adresse. Haben Sie die Adresse erst seit Kurzem, sagen Sie es Ihrem Anbieter."},
		block.Manual:        {"Hier hat sie jemand von Hand gesperrt.", "Suchen Sie nach einem gehackten Konto, das Spam verschickt."},
	},
	defaultReason: blockReason{"Von dort kam, was sonst von Spammern kommt.", "Suchen Sie nach einem gehackten Konto oder einem infizierten Rechner."},
	notices: [4]notice{
		noticeInvalidLink: {"Dieser Link funktioniert nicht", "Er ist zu alt, oder ein Teil fehlt. Kopieren Sie den ganzen Link aus der neuesten Fehlermeldung."},
		noticeAgentDown:   {"Wir können gerade nicht nachsehen", "Versuchen Sie es in einigen Minuten wieder."},
		noticeRateLimited: {"Zu viele Fragen auf einmal", "Versuchen Sie es in einer Minute wieder."},
		noticeCrossSite:   {"Nichts wurde geändert", "Eine andere Website hat diese Anfrage geschickt. Öffnen Sie den Link in Ihrer Fehlermeldung, und drücken Sie dort den Knopf."},
	},
}

var french = language{
	code:                 "fr",
	landing:              &landingFrench,
	blockedHeadline:      "Nous refusons le courrier de %s",
	networkBlockedFormat: "%s fait partie du réseau %s, que nous bloquons en entier.",
	dateLayout:           "02/01/2006 à 15:04\u00a0UTC",
	expiryFormat:         "Le blocage prend fin de lui-même le %s (%s). Votre serveur pourra alors remettre son courrier.",
	noExpiryText:         "Le blocage n’a pas de fin.",
	timeUnits:            [3][2]string{{"dans une minute", "dans %d minutes"}, {"dans une heure", "dans %d heures"}, {"dans un jour", "dans %d jours"}},
	adviceHeading:        "Ce que vous pouvez faire",
	delistButton:         "Débloquer %s maintenant",
	contactFormat:        "Pour nous joindre : %s",
	delistOffer:          "Nous connaissons votre serveur : vous pouvez donc mettre fin au blocage vous-même. Corrigez d’abord la cause, sinon nous le bloquerons de nouveau, plus vite et plus longtemps. Ce bouton fonctionne une fois par mois.",
	notBlocked:           notice{"Nous ne bloquons pas %s", "Renvoyez votre message, ou attendez : la plupart des serveurs réessaient dans l’heure. S’il est de nouveau refusé, le nouveau message d’erreur dit pourquoi."},
	delistDenied: map[control.DelistDenial]string{
		control.StaysByHand:  "Nous seuls pouvons mettre fin à ce blocage. Demandez à la personne que vous voulez joindre, par téléphone ou depuis une autre adresse.",
		control.StaysLogins:  "Nous seuls pouvons mettre fin à ce blocage. Demandez à ceux qui gèrent le serveur de courrier ici.",
		control.StaysUnknown: "Si c’est urgent, demandez à la personne que vous voulez joindre, par téléphone ou depuis une autre adresse. Nous pouvons mettre fin au blocage.",
		control.StaysMonth:   "Votre réseau a été débloqué par cette page il y a moins d’un mois. Maintenant, nous seuls pouvons mettre fin au blocage : demandez à la personne que vous voulez joindre, par téléphone ou depuis une autre adresse.",
		control.StaysToday:   "Vous pourriez mettre fin au blocage ici, mais beaucoup d’autres l’ont fait aujourd’hui. Réessayez demain.",
	},
	reasons: map[block.Cause]blockReason{
		block.Dictionary:    {"Il a envoyé du courrier à des adresses qui n’existent pas ici.", "Cherchez un compte ou un formulaire web piraté qui envoie du spam, de vieilles adresses dans une liste de diffusion, et une redirection qui transmet aussi le spam."},
		block.DNSBL:         {"Des listes publiques le citent comme source de spam.", "Cherchez un compte piraté ou un ordinateur infecté. Demandez ensuite à ces listes de retirer l’adresse : d’autres refusent aussi votre courrier."},
		block.RelayProbe:    {"Il a essayé d’envoyer du courrier à d’autres par notre serveur.", "Vérifiez où votre serveur remet le courrier pour d’autres domaines. Si c’est correct, cherchez un compte piraté ou un ordinateur infecté."},
		block.AuthBrute:     {"Quelqu’un y a essayé un mauvais mot de passe.", "Cherchez un téléphone ou un programme avec un ancien mot de passe, et un ordinateur infecté."},
		block.Complaint:     {"Il a envoyé du courrier indésirable.", "N’écrivez qu’à ceux qui l’ont demandé, retirez de vos listes les adresses achetées ou collectées, et cherchez un compte piraté qui envoie du spam."},
		block.ProtocolAbuse: {"Il s’est comporté comme les programmes des spammeurs.", "Cherchez un ordinateur infecté derrière cette adresse. Si c’était votre serveur de courrier, vérifiez ses réglages."},
		block.Flood:         {"Il a ouvert beaucoup trop de connexions.", "Cherchez un message qui tourne en boucle, un serveur qui réessaie trop souvent, et un ordinateur infecté."},
		block.Feed:          {"Il figure sur une liste d’attaquants.", "Cherchez un ordinateur infecté derrière cette adresse. Si vous avez cette adresse depuis peu, dites-le à votre fournisseur."},
		block.Manual:        {"Quelqu’un ici l’a bloqué à la main.", "Cherchez un compte piraté qui envoie du spam."},
	},
	defaultReason: blockReason{"Il s’est comporté comme les serveurs des spammeurs.", "Cherchez un compte piraté ou un ordinateur infecté."},
	notices: [4]notice{
		noticeInvalidLink: {"Ce lien ne fonctionne pas", "Il est trop ancien, ou il en manque une partie. Copiez le lien entier du message d’erreur le plus récent."},
		noticeAgentDown:   {"Nous ne pouvons pas vérifier maintenant", "Réessayez dans quelques minutes."},
		noticeRateLimited: {"Trop de questions à la fois", "Réessayez dans une minute."},
		noticeCrossSite:   {"Rien n’a été changé", "Un autre site a envoyé cette demande. Ouvrez le lien de votre message d’erreur, et appuyez sur le bouton de cette page."},
	},
}

// languages lists the supported languages. The first one is the default.
var languages = []*language{&english, &german, &french}

// negotiateLanguage returns the supported language that the Accept-Language header prefers (RFC 9110, section 12.5.4).
func negotiateLanguage(r *http.Request) *language {
	best, limit := languages[0], 0.0
	for part := range strings.SplitSeq(r.Header.Get("Accept-Language"), ",") {
		tag, weight, weighed := strings.Cut(part, ";")
		q := 1.0
		if weighed {
			q, _ = strconv.ParseFloat(strings.TrimPrefix(strings.TrimSpace(weight), "q="), 64)
		}
		code, _, _ := strings.Cut(strings.ToLower(strings.TrimSpace(tag)), "-")
		for _, t := range languages {
			if t.code == code && q > limit {
				best, limit = t, q
			}
		}
	}
	return best
}

func (t *language) noticePage(k noticeKind) senderPage {
	n := t.notices[k]
	return senderPage{Lang: t.code, CSSClass: "warn", Icon: "!", Headline: n.headline, Text: n.text}
}

// newBlockPage describes a block to the affected sender.
func (t *language) newBlockPage(o *control.OwnBlock) senderPage {
	source := control.ShortPrefix(o.Source)
	if !o.Blocked || o.Passes {
		return senderPage{Lang: t.code, CSSClass: "good", Icon: "✓", Headline: fmt.Sprintf(t.notBlocked.headline, source), Text: t.notBlocked.text}
	}
	cause := o.Cause
	if cause == block.Trap { // do not reveal that the recipient was a spamtrap
		cause = block.Complaint
	}
	r, known := t.reasons[cause]
	if !known {
		r = t.defaultReason
	}
	p := senderPage{Lang: t.code, CSSClass: "bad", Icon: "✕", Headline: fmt.Sprintf(t.blockedHeadline, source), Text: r.explanation, ExpiryText: t.noExpiryText, AdviceHeading: t.adviceHeading, Advice: r.advice}
	if o.Network.IsValid() {
		p.Text = fmt.Sprintf(t.networkBlockedFormat, source, o.Network) + " " + r.explanation
	}
	if !o.Until.IsZero() {
		p.ExpiryText = fmt.Sprintf(t.expiryFormat, o.Until.UTC().Format(t.dateLayout), t.formatRemaining(o.Until.Sub(o.Now)))
	}
	if o.Stays == "" {
		p.DelistText, p.DelistButton = t.delistOffer, fmt.Sprintf(t.delistButton, source)
	} else {
		if o.Contact != "" {
			p.Contact = fmt.Sprintf(t.contactFormat, o.Contact)
		}
		p.DelistText = cmp.Or(t.delistDenied[o.Stays], t.delistDenied[control.StaysUnknown])
	}
	return p
}

// formatRemaining formats the time until a block expires, rounded to minutes, hours or days.
func (t *language) formatRemaining(d time.Duration) string {
	unit, n := 0, int(d.Minutes()+0.5)
	switch {
	case d >= 48*time.Hour:
		unit, n = 2, int(d.Hours()/24+0.5)
	case d >= 2*time.Hour:
		unit, n = 1, int(d.Hours()+0.5)
	}
	if n <= 1 {
		return t.timeUnits[unit][0]
	}
	return fmt.Sprintf(t.timeUnits[unit][1], n)
}
