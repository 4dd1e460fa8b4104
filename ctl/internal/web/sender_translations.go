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
	blockedHeadline:      "We are blocking mail from %s",
	networkBlockedFormat: "%s is part of the network %s, and we are blocking the entire network.",
	dateLayout:           "2\u00a0Jan\u00a02006, 15:04\u00a0UTC",
	expiryFormat:         "The block expires on %s (%s). After that, your server can deliver mail again.",
	noExpiryText:         "The block does not expire.",
	timeUnits:            [3][2]string{{"in a minute", "in %d minutes"}, {"in an hour", "in %d hours"}, {"in a day", "in %d days"}},
	adviceHeading:        "What you can do",
	delistButton:         "Unblock %s now",
	contactFormat:        "Contact us: %s",
	delistOffer:          "We have accepted mail from your server before, so you can lift the block now. Fix the cause first: if the problem continues, we will block the server again, sooner and for longer. You can use this button once a month.",
	notBlocked:           notice{"We are not blocking %s", "Send your message again, or just wait: most servers retry within an hour. If it is rejected again, the new error message will give the reason."},
	delistDenied: map[control.DelistDenial]string{
		control.StaysByHand:  "Only we can lift this block. Contact the person you are trying to reach by phone or from another email address.",
		control.StaysLogins:  "Only we can lift this block. Contact the administrator of our mail server.",
		control.StaysUnknown: "If it is urgent, contact the person you are trying to reach by phone or from another email address. We can then lift the block.",
		control.StaysMonth:   "Your network was unblocked through this page less than a month ago, so only we can lift this block. Contact the person you are trying to reach by phone or from another email address.",
		control.StaysToday:   "The daily limit for unblocking through this page has been reached. Please try again tomorrow.",
	},
	reasons: map[block.Cause]blockReason{
		block.Dictionary:    {"It tried to send mail to addresses that do not exist here.", "Check for a compromised account or web form that is sending spam, outdated addresses on a mailing list, or a forwarding rule that passes on spam."},
		block.DNSBL:         {"It was on a blocklist of spam sources when we blocked it.", "Check for a compromised account or an infected computer. Then request the removal of any remaining blocklist entries, because other mail servers use these lists too."},
		block.RelayProbe:    {"It tried to relay mail through our server.", "Check how your server routes mail for other domains. If the routing is correct, check for a compromised account or an infected computer."},
		block.AuthBrute:     {"It tried to log in with an incorrect password.", "Check for a phone or mail app with an old password, or for an infected computer."},
		block.Complaint:     {"It sent unwanted mail to our users.", "Send mail only to recipients who asked for it, remove purchased or harvested addresses from your lists, and check for a compromised account that is sending spam."},
		block.ProtocolAbuse: {"It behaved like spam software.", "Check for an infected computer that uses this IP address. If the connections came from your mail server, check its configuration."},
		block.Flood:         {"It opened far too many connections, or kept them open without sending mail.", "Check for a mail loop, a server that retries too often, or an infected computer."},
		block.Feed:          {"It is on a list of known attackers.", "Check for an infected computer that uses this IP address. If the address was assigned to you recently, contact your provider."},
		block.Manual:        {"An administrator blocked it manually.", "Check for a compromised account that is sending spam."},
	},
	defaultReason: blockReason{"It behaved like a spam source.", "Check for a compromised account or an infected computer."},
	notices: [4]notice{
		noticeInvalidLink: {"This link is not valid", "It has expired or is incomplete. Copy the full link from the most recent error message."},
		noticeAgentDown:   {"This service is temporarily unavailable", "Please try again in a few minutes."},
		noticeRateLimited: {"Too many requests", "Please try again in a minute."},
		noticeCrossSite:   {"Nothing was changed", "This request came from another website. Open the link in your error message and use the button on that page."},
	},
}

var german = language{
	code:                 "de",
	landing:              &landingGerman,
	blockedHeadline:      "Wir nehmen keine E-Mails von %s an",
	networkBlockedFormat: "%s gehört zum Netz %s, das wir vollständig sperren.",
	dateLayout:           "2.1.2006, 15:04\u00a0UTC",
	expiryFormat:         "Die Sperre läuft am %s ab (%s). Danach kann Ihr Server wieder E-Mails zustellen.",
	noExpiryText:         "Die Sperre ist unbefristet.",
	timeUnits:            [3][2]string{{"in einer Minute", "in %d Minuten"}, {"in einer Stunde", "in %d Stunden"}, {"in einem Tag", "in %d Tagen"}},
	adviceHeading:        "Was Sie tun können",
	delistButton:         "%s jetzt entsperren",
	contactFormat:        "So erreichen Sie uns: %s",
	delistOffer:          "Wir haben schon E-Mails von Ihrem Server angenommen, daher können Sie die Sperre selbst aufheben. Beheben Sie zuerst die Ursache, sonst sperren wir den Server erneut, und zwar schneller und länger. Sie können diese Schaltfläche einmal im Monat nutzen.",
	notBlocked:           notice{"%s ist nicht gesperrt", "Senden Sie Ihre E-Mail noch einmal oder warten Sie ab: Die meisten Server versuchen es innerhalb einer Stunde erneut. Wird sie wieder abgelehnt, steht der Grund in der neuen Fehlermeldung."},
	delistDenied: map[control.DelistDenial]string{
		control.StaysByHand:  "Diese Sperre können nur wir aufheben. Kontaktieren Sie die Person, die Sie erreichen möchten, telefonisch oder von einer anderen E-Mail-Adresse aus.",
		control.StaysLogins:  "Diese Sperre können nur wir aufheben. Wenden Sie sich an den Administrator unseres Mailservers.",
		control.StaysUnknown: "Kontaktieren Sie in dringenden Fällen die Person, die Sie erreichen möchten, telefonisch oder von einer anderen E-Mail-Adresse aus. Wir können die Sperre dann aufheben.",
		control.StaysMonth:   "Ihr Netz wurde vor weniger als einem Monat über diese Seite entsperrt, daher können nur wir diese Sperre aufheben. Kontaktieren Sie die Person, die Sie erreichen möchten, telefonisch oder von einer anderen E-Mail-Adresse aus.",
		control.StaysToday:   "Das Tageslimit für Entsperrungen über diese Seite ist erreicht. Bitte versuchen Sie es morgen erneut.",
	},
	reasons: map[block.Cause]blockReason{
		block.Dictionary:    {"Von dort kamen E-Mails an Adressen, die es hier nicht gibt.", "Suchen Sie nach einem kompromittierten Konto oder Webformular, das Spam versendet, nach veralteten Adressen in einem Verteiler oder nach einer Weiterleitung, die auch Spam weiterreicht."},
		block.DNSBL:         {"Zum Zeitpunkt der Sperre bestand ein Eintrag auf einer Sperrliste für Spamquellen.", "Suchen Sie nach einem kompromittierten Konto oder einem infizierten Rechner. Beantragen Sie dann die Entfernung noch bestehender Einträge, denn auch andere Mailserver nutzen diese Listen."},
		block.RelayProbe:    {"Von dort wurde versucht, unseren Server als Relay zu nutzen.", "Prüfen Sie, wohin Ihr Server E-Mails für andere Domains leitet. Ist das Routing korrekt, suchen Sie nach einem kompromittierten Konto oder einem infizierten Rechner."},
		block.AuthBrute:     {"Von dort wurde versucht, sich mit einem falschen Passwort anzumelden.", "Suchen Sie nach einem Smartphone oder Mailprogramm mit einem alten Passwort oder nach einem infizierten Rechner."},
		block.Complaint:     {"Von dort kamen unerwünschte E-Mails an unsere Nutzer.", "Schreiben Sie nur Empfängern, die eingewilligt haben, entfernen Sie gekaufte oder gesammelte Adressen aus Ihren Verteilern und suchen Sie nach einem kompromittierten Konto, das Spam versendet."},
		block.ProtocolAbuse: {"Der Absender hat sich wie Spam-Software verhalten.", "Suchen Sie nach einem infizierten Rechner, der diese IP-Adresse nutzt. Kamen die Verbindungen von Ihrem Mailserver, prüfen Sie dessen Konfiguration."},
		block.Flood:         {"Von dort kamen viel zu viele Verbindungen, oder sie blieben offen, ohne dass Mail gesendet wurde.", "Suchen Sie nach einer Mailschleife, einem Server mit zu häufigen Zustellversuchen oder einem infizierten Rechner."},
		block.Feed:          {"Die Adresse steht auf einer Liste bekannter Angreifer.", "Suchen Sie nach einem infizierten Rechner, der diese IP-Adresse nutzt. Wurde Ihnen die Adresse erst kürzlich zugeteilt, wenden Sie sich an Ihren Provider."},
		block.Manual:        {"Ein Administrator hat die Adresse manuell gesperrt.", "Suchen Sie nach einem kompromittierten Konto, das Spam versendet."},
	},
	defaultReason: blockReason{"Der Absender hat sich wie eine Spamquelle verhalten.", "Suchen Sie nach einem kompromittierten Konto oder einem infizierten Rechner."},
	notices: [4]notice{
		noticeInvalidLink: {"Dieser Link ist ungültig", "Er ist abgelaufen oder unvollständig. Kopieren Sie den vollständigen Link aus der neuesten Fehlermeldung."},
		noticeAgentDown:   {"Dieser Dienst ist vorübergehend nicht verfügbar", "Bitte versuchen Sie es in einigen Minuten erneut."},
		noticeRateLimited: {"Zu viele Anfragen", "Bitte versuchen Sie es in einer Minute erneut."},
		noticeCrossSite:   {"Es wurde nichts geändert", "Diese Anfrage kam von einer anderen Website. Öffnen Sie den Link in Ihrer Fehlermeldung und nutzen Sie die Schaltfläche auf dieser Seite."},
	},
}

var french = language{
	code:                 "fr",
	landing:              &landingFrench,
	blockedHeadline:      "Nous bloquons les e-mails de %s",
	networkBlockedFormat: "%s fait partie du réseau %s, que nous bloquons en entier.",
	dateLayout:           "02/01/2006 à 15:04\u00a0UTC",
	expiryFormat:         "Le blocage expire le %s (%s). Votre serveur pourra ensuite de nouveau remettre ses messages.",
	noExpiryText:         "Le blocage est à durée indéterminée.",
	timeUnits:            [3][2]string{{"dans une minute", "dans %d minutes"}, {"dans une heure", "dans %d heures"}, {"dans un jour", "dans %d jours"}},
	adviceHeading:        "Ce que vous pouvez faire",
	delistButton:         "Débloquer %s maintenant",
	contactFormat:        "Pour nous joindre : %s",
	delistOffer:          "Nous avons déjà accepté des messages de votre serveur : vous pouvez donc lever le blocage vous-même. Corrigez d’abord la cause, sinon nous le bloquerons de nouveau, plus vite et plus longtemps. Ce bouton est utilisable une fois par mois.",
	notBlocked:           notice{"Nous ne bloquons pas %s", "Renvoyez votre message ou patientez : la plupart des serveurs réessaient dans l’heure. S’il est de nouveau refusé, le nouveau message d’erreur en indiquera la raison."},
	delistDenied: map[control.DelistDenial]string{
		control.StaysByHand:  "Nous seuls pouvons lever ce blocage. Contactez votre destinataire par téléphone ou depuis une autre adresse e-mail.",
		control.StaysLogins:  "Nous seuls pouvons lever ce blocage. Contactez l’administrateur de notre serveur de messagerie.",
		control.StaysUnknown: "En cas d’urgence, contactez votre destinataire par téléphone ou depuis une autre adresse e-mail. Nous pourrons alors lever le blocage.",
		control.StaysMonth:   "Votre réseau a été débloqué depuis cette page il y a moins d’un mois : nous seuls pouvons donc lever ce blocage. Contactez votre destinataire par téléphone ou depuis une autre adresse e-mail.",
		control.StaysToday:   "La limite quotidienne de déblocages depuis cette page est atteinte. Veuillez réessayer demain.",
	},
	reasons: map[block.Cause]blockReason{
		block.Dictionary:    {"Il a tenté d’envoyer des messages à des adresses qui n’existent pas ici.", "Recherchez un compte ou un formulaire web piraté qui envoie du spam, des adresses obsolètes dans une liste de diffusion ou une redirection qui transmet aussi le spam."},
		block.DNSBL:         {"Il figurait sur une liste de sources de spam au moment du blocage.", "Recherchez un compte piraté ou un ordinateur infecté. Demandez ensuite le retrait des inscriptions restantes, car d’autres serveurs utilisent aussi ces listes."},
		block.RelayProbe:    {"Il a tenté d’utiliser notre serveur comme relais.", "Vérifiez comment votre serveur achemine les messages destinés à d’autres domaines. Si le routage est correct, recherchez un compte piraté ou un ordinateur infecté."},
		block.AuthBrute:     {"Il a tenté de se connecter avec un mot de passe incorrect.", "Recherchez un téléphone ou un logiciel de messagerie utilisant un ancien mot de passe, ou un ordinateur infecté."},
		block.Complaint:     {"Il a envoyé du courrier indésirable à nos utilisateurs.", "N’écrivez qu’à ceux qui l’ont demandé, retirez de vos listes les adresses achetées ou collectées, et cherchez un compte piraté qui envoie du spam."},
		block.ProtocolAbuse: {"Il s’est comporté comme un logiciel de spam.", "Recherchez un ordinateur infecté utilisant cette adresse IP. Si les connexions provenaient de votre serveur de messagerie, vérifiez sa configuration."},
		block.Flood:         {"Il a ouvert beaucoup trop de connexions, ou les a gardées ouvertes sans envoyer de courrier.", "Recherchez une boucle de messagerie, un serveur qui réessaie trop souvent ou un ordinateur infecté."},
		block.Feed:          {"Il figure sur une liste d’attaquants connus.", "Recherchez un ordinateur infecté utilisant cette adresse IP. Si elle vous a été attribuée récemment, contactez votre fournisseur."},
		block.Manual:        {"Un administrateur l’a bloqué manuellement.", "Recherchez un compte piraté qui envoie du spam."},
	},
	defaultReason: blockReason{"Il s’est comporté comme une source de spam.", "Recherchez un compte piraté ou un ordinateur infecté."},
	notices: [4]notice{
		noticeInvalidLink: {"Ce lien n’est pas valide", "Il a expiré ou il est incomplet. Copiez le lien complet figurant dans le message d’erreur le plus récent."},
		noticeAgentDown:   {"Ce service est temporairement indisponible", "Réessayez dans quelques minutes."},
		noticeRateLimited: {"Trop de requêtes", "Réessayez dans une minute."},
		noticeCrossSite:   {"Aucune modification n’a été effectuée", "Cette requête provient d’un autre site. Ouvrez le lien de votre message d’erreur et utilisez le bouton de cette page."},
	},
}

// languages lists the supported languages. The first one is the default.
var languages = []*language{&english, &german, &french}

// negotiateLanguage returns the supported language that the Accept-Language header prefers (RFC 9110, section 12.5.4).
func negotiateLanguage(r *http.Request) *language {
	best := languages[0]
	limit := 0.0
	for part := range strings.SplitSeq(r.Header.Get("Accept-Language"), ",") {
		tag, weight, weighed := strings.Cut(part, ";")
		q := 1.0
		if weighed {
			q, _ = strconv.ParseFloat(strings.TrimPrefix(strings.TrimSpace(weight), "q="), 64)
		}
		code, _, _ := strings.Cut(strings.ToLower(strings.TrimSpace(tag)), "-")
		for _, t := range languages {
			if t.code == code && q > limit {
				best = t
				limit = q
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
		return senderPage{
			Lang:     t.code,
			CSSClass: "good",
			Icon:     "✓",
			Headline: fmt.Sprintf(t.notBlocked.headline, source),
			Text:     t.notBlocked.text,
		}
	}
	cause := o.Cause
	if cause == block.Trap { // do not reveal that the recipient was a spamtrap
		cause = block.Complaint
	}
	r, known := t.reasons[cause]
	if !known {
		r = t.defaultReason
	}
	p := senderPage{
		Lang:          t.code,
		CSSClass:      "bad",
		Icon:          "✕",
		Headline:      fmt.Sprintf(t.blockedHeadline, source),
		Text:          r.explanation,
		ExpiryText:    t.noExpiryText,
		AdviceHeading: t.adviceHeading,
		Advice:        r.advice,
	}
	if o.Network.IsValid() {
		p.Text = fmt.Sprintf(t.networkBlockedFormat, source, o.Network) + " " + r.explanation
	}
	if !o.Until.IsZero() {
		p.ExpiryText = fmt.Sprintf(t.expiryFormat, o.Until.UTC().Format(t.dateLayout), t.formatRemaining(o.Until.Sub(o.Now)))
	}
	if o.Stays == "" {
		p.DelistText = t.delistOffer
		p.DelistButton = fmt.Sprintf(t.delistButton, source)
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
	unit := 0
	n := int(d.Minutes() + 0.5)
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
