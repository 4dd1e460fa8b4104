package web

import "github.com/mxshield/mxshield/agent/control"

// landingTexts holds the translated texts of the public landing page and of the DNS checks shown to a blocked sender.
// The texts for block reasons, advice and time units are in [language].
type landingTexts struct {
	Title                      string
	PastePrompt                string
	SubmitButton               string // label of the submit button
	contactHint                string // format string; %s is the site's contact address
	noContactHint              string // replaces contactHint if no contact address is configured
	OperatorHeading, CurlIntro string
	visitorNotBlocked          string // format string that takes the visitor's IP address
	visitorBlocked             string
	DetailsLink                string
	OtherServerHeading         string
	PolicyHeading              string
	PolicyIntro                string
	BlockCriteria              [4]string
	ListedOnDNSBL              string // label that precedes the names of the DNSBLs
	DNSBLRemoval               string
	ListedLocally              string
	blockDurationsFormat       string       // format string that takes the first and the longest block duration
	durationUnits              [2][2]string // singular and plural forms of hours and days
	manualBlockNote            string
	manualOrListedBlockNote    string
	NotEnforcing               string // notice shown in a dry run or while filtering is off
	PrivacyHeading             string
	abuseHint                  string // format string that takes the abuse contact
	ComplaintPolicy            string
	ReportingPolicy            string
	RetentionPolicy            string

	bounceTexts   map[control.Verdict]bounceText
	noteForAdmin  string // format string that takes this site's host name and the page URL
	urgentContact string // format string that takes the contact address
	BackLink      string

	checksTitle                                                      string // heading of the check results
	dnsblLabel, notListed, ptrLabel, heloLabel, spfLabel, retryLabel string
	// Several of these texts are format strings: ptrMismatch takes the PTR name, heloMismatch takes the HELO and PTR
	// names, and spfPass and spfFail take the domain.
	ptrMissing, ptrMismatch, heloMismatch, spfPass, spfFail string
	// blockEnded is a format string that takes the IP address.
	retriesDeliveryText, blockEnded string
	// These texts make up the email with which a sender requests delisting. delistRequestSubject and
	// delistRequestServerLine are format strings that take the IP address, and delistRequestSinceLine takes the start
	// time of the block.
	delistRequestIntro, delistRequestSubject, delistRequestServerLine, delistRequestSinceLine, delistRequestQuestion, curlTip string
}

type bounceText struct{ headline, text, nextStep string }

var landingEnglish = landingTexts{
	Title: "Your mail to us does not arrive?", PastePrompt: "Paste the error message that you got:", SubmitButton: "Tell me why, and what to do",
	contactHint: "No error message? Ask us: %s", noContactHint: "No error message? Ask the person whom you want to reach, by phone.",
	OperatorHeading: "You run the mail server?", CurlIntro: "Type this on it. The answer says whether we block it, and what others see of it:",
	visitorNotBlocked: "You read this page from %s. We do not block that address.", visitorBlocked: "You read this page from there.", DetailsLink: "What you can do, and how to ask us",
	OtherServerHeading: "Is it another mail server?", PolicyHeading: "What we refuse", PolicyIntro: "We block a mail server that",
	BlockCriteria: [4]string{
		"writes to addresses that nobody uses here", "sends spam, or mail about which our users complain", "tries wrong passwords, or tries to send mail to others through us",
		"opens far too many connections",
	},
	ListedOnDNSBL: "stands on a public list:", DNSBLRemoval: "Only they can remove it there.", ListedLocally: "stands on our own list of attackers",
	blockDurationsFormat: "The first block ends by itself after %s, and a later one after %s at most.",
	durationUnits:        [2][2]string{{"an hour", "%d hours"}, {"a day", "%d days"}}, manualBlockNote: "Only a block by hand can last longer.", manualOrListedBlockNote: "A block by hand, or because of a list, can last longer.",
	NotEnforcing: "At the moment we block nobody.", PrivacyHeading: "Complaints, and what we keep about you",
	abuseHint:       "You got spam from one of our users? Send it to %s, with its whole header.",
	ComplaintPolicy: "If our users complain about your mail, that counts against your server. We do not tell you who complained.",
	ReportingPolicy: "We report attackers to their providers.", RetentionPolicy: "We keep the addresses of blocked servers, with the time and the reason.",
	bounceTexts: map[control.Verdict]bounceText{
		control.VerdictSilent:    {"Our server did not answer yours", "Probably we block your mail server. Send this to whoever runs it:", ""},
		control.VerdictElsewhere: {"Somebody else refused this mail", "It was %s, and not us.", "Ask those who run that server."},
		control.VerdictNobody:    {"This address does not exist here", "Check it for a typing mistake.", ""},
		control.VerdictReply:     {"We refused this one mail", "Our mail server answered:", ""},
		control.VerdictUnclear:   {"This text does not say who refused the mail", "Paste the whole error message.", ""},
	},
	noteForAdmin: "%s does not take our mail. Please type this on our mail server, it says why and what to do: curl %s", urgentContact: "Is it urgent? Ask us: %s", BackLink: "I have another message",
	checksTitle: "What others see of your server",
	dnsblLabel:  "Public lists", notListed: "not listed", ptrLabel: "Reverse name", heloLabel: "Name in HELO", spfLabel: "SPF", retryLabel: "Tries again",
	ptrMissing: "none: other servers refuse such mail", ptrMismatch: "%s, which does not lead back to the address", heloMismatch: "%s: it should be %s", spfPass: "%s allows it", spfFail: "%s does not allow it",
	retriesDeliveryText: "yes, so mail that waits there can still arrive", blockEnded: "No public list names %s any more, so the block is over.",
	delistRequestIntro: "Is it mended? Then ask us to let your server in:", delistRequestSubject: "Please let %s in", delistRequestServerLine: "Our mail server: %s", delistRequestSinceLine: "Blocked since: %s",
	delistRequestQuestion: "What was wrong, and what have you done about it?", curlTip: "Your server has more addresses? Try curl -4, curl -6 or curl --interface ADDRESS.",
}

var landingGerman = landingTexts{
	Title: "Ihre Mail an uns kommt nicht an?", PastePrompt: "Fügen Sie die Fehlermeldung ein, die Sie bekommen haben:", SubmitButton: "Sagen Sie mir, warum, und was ich tun kann",
	contactHint: "Keine Fehlermeldung? Fragen Sie uns: %s", noContactHint: "Keine Fehlermeldung? Fragen Sie die Person, die Sie erreichen wollen, am Telefon.",
	OperatorHeading: "Sie betreiben den Mailserver?", CurlIntro: "Geben Sie dort dies ein. Die Antwort sagt, ob wir ihn sperren und was andere von ihm sehen:",
	visitorNotBlocked: "Sie lesen diese Seite von %s aus. Diese Adresse ist nicht gesperrt.", visitorBlocked: "Von dort lesen Sie diese Seite.", DetailsLink: "Was Sie tun können, und wie Sie uns fragen",
	OtherServerHeading: "Geht es um einen anderen Mailserver?", PolicyHeading: "Was wir ablehnen", PolicyIntro: "Wir sperren einen Mailserver, der",
	BlockCriteria: [4]string{
		"an Adressen schreibt, die hier niemand benutzt", "Spam schickt oder Mail, über die sich unsere Nutzer beschweren", "falsche Passwörter versucht oder über uns an andere senden will",
		"viel zu viele Verbindungen öffnet",
	},
	ListedOnDNSBL: "auf einer öffentlichen Liste steht:", DNSBLRemoval: "Nur deren Betreiber können ihn streichen.", ListedLocally: "auf unserer eigenen Liste von Angreifern steht",
	blockDurationsFormat: "Die erste Sperre endet von selbst nach %s, eine spätere nach höchstens %s.",
	durationUnits:        [2][2]string{{"einer Stunde", "%d Stunden"}, {"einem Tag", "%d Tagen"}}, manualBlockNote: "Nur eine Sperre von Hand kann länger dauern.", manualOrListedBlockNote: "Eine Sperre von Hand oder wegen einer Liste kann länger dauern.",
	NotEnforcing: "Zurzeit sperren wir niemanden.", PrivacyHeading: "Beschwerden, und was wir speichern",
	abuseHint:       "Sie haben Spam von einem unserer Nutzer bekommen? Schicken Sie ihn mit allen Kopfzeilen an %s.",
	ComplaintPolicy: "Beschweren sich unsere Nutzer über Ihre Mail, zählt das gegen Ihren Server. Wer es war, sagen wir nicht.",
	ReportingPolicy: "Angreifer melden wir ihren Anbietern.", RetentionPolicy: "Wir speichern die Adressen gesperrter Server mit Zeit und Grund.",
	bounceTexts: map[control.Verdict]bounceText{
		control.VerdictSilent:    {"Unser Server hat Ihrem nicht geantwortet", "Wahrscheinlich sperren wir Ihren Mailserver. Schicken Sie dies an seinen Betreiber:", ""},
		control.VerdictElsewhere: {"Jemand anders hat diese Mail abgelehnt", "Es war %s, nicht wir.", "Fragen Sie die Betreiber dieses Servers."},
		control.VerdictNobody:    {"Diese Adresse gibt es hier nicht", "Prüfen Sie, ob Sie sich vertippt haben.", ""},
		control.VerdictReply:     {"Wir haben nur diese eine Mail abgelehnt", "Unser Mailserver hat geantwortet:", ""},
		control.VerdictUnclear:   {"Dieser Text sagt nicht, wer die Mail abgelehnt hat", "Fügen Sie die ganze Fehlermeldung ein.", ""},
	},
	noteForAdmin: "%s nimmt unsere Mail nicht an. Bitte auf unserem Mailserver dies eingeben, die Antwort sagt, warum und was zu tun ist: curl %s", urgentContact: "Eilt es? Fragen Sie uns: %s", BackLink: "Ich habe eine andere Meldung",
	checksTitle: "Was andere von Ihrem Server sehen",
	dnsblLabel:  "Öffentliche Listen", notListed: "steht auf keiner", ptrLabel: "Reverse-Name", heloLabel: "Name in HELO", spfLabel: "SPF", retryLabel: "Versucht es wieder",
	ptrMissing: "keiner: andere Server lehnen solche Mail ab", ptrMismatch: "%s, der nicht zu der Adresse zurückführt", heloMismatch: "%s: er sollte %s sein", spfPass: "%s erlaubt es", spfFail: "%s erlaubt es nicht",
	retriesDeliveryText: "ja, wartende Mail kann also noch ankommen", blockEnded: "Keine öffentliche Liste nennt %s mehr. Die Sperre ist beendet.",
	delistRequestIntro: "Ist es behoben? Dann bitten Sie uns, Ihren Server freizugeben:", delistRequestSubject: "Bitte %s freigeben", delistRequestServerLine: "Unser Mailserver: %s", delistRequestSinceLine: "Gesperrt seit: %s",
	delistRequestQuestion: "Was war die Ursache, und was haben Sie getan?", curlTip: "Ihr Server hat mehrere Adressen? Versuchen Sie curl -4, curl -6 oder curl --interface ADRESSE.",
}

var landingFrench = landingTexts{
	Title: "Votre courrier ne nous parvient pas ?", PastePrompt: "Collez le message d’erreur que vous avez reçu :", SubmitButton: "Dites-moi pourquoi, et que faire",
	contactHint: "Pas de message d’erreur ? Demandez-nous : %s", noContactHint: "Pas de message d’erreur ? Demandez à la personne que vous voulez joindre, par téléphone.",
	OperatorHeading: "Vous gérez le serveur de courrier ?", CurlIntro: "Tapez-y ceci. La réponse dit si nous le bloquons et ce que les autres voient de lui :",
	visitorNotBlocked: "Vous lisez cette page depuis %s. Nous ne bloquons pas cette adresse.", visitorBlocked: "Vous lisez cette page depuis cette adresse.", DetailsLink: "Ce que vous pouvez faire, et comment nous demander",
	OtherServerHeading: "S’agit-il d’un autre serveur ?", PolicyHeading: "Ce que nous refusons", PolicyIntro: "Nous bloquons un serveur de courrier qui",
	BlockCriteria: [4]string{
		"écrit à des adresses que personne n’utilise ici", "envoie du spam, ou du courrier dont nos utilisateurs se plaignent", "essaie de mauvais mots de passe, ou d’écrire à d’autres par notre serveur",
		"ouvre beaucoup trop de connexions",
	},
	ListedOnDNSBL: "figure sur une liste publique :", DNSBLRemoval: "Seuls ses gérants peuvent l’en retirer.", ListedLocally: "figure sur notre propre liste d’attaquants",
	blockDurationsFormat: "Le premier blocage prend fin de lui-même après %s, un suivant après %s au plus.",
	durationUnits:        [2][2]string{{"une heure", "%d heures"}, {"un jour", "%d jours"}}, manualBlockNote: "Seul un blocage fait à la main peut durer plus longtemps.", manualOrListedBlockNote: "Un blocage fait à la main, ou à cause d’une liste, peut durer plus longtemps.",
	NotEnforcing: "En ce moment, nous ne bloquons personne.", PrivacyHeading: "Plaintes, et ce que nous gardons",
	abuseHint:       "Un de nos utilisateurs vous a envoyé du spam ? Transmettez-le à %s avec tous ses en-têtes.",
	ComplaintPolicy: "Si nos utilisateurs se plaignent de votre courrier, cela compte contre votre serveur. Nous ne disons pas qui s’est plaint.",
	ReportingPolicy: "Nous signalons les attaquants à leurs fournisseurs.", RetentionPolicy: "Nous gardons les adresses des serveurs bloqués, avec l’heure et la raison.",
	bounceTexts: map[control.Verdict]bounceText{
		control.VerdictSilent:    {"Notre serveur n’a pas répondu au vôtre", "Nous bloquons sans doute votre serveur. Envoyez ceci à qui le gère :", ""},
		control.VerdictElsewhere: {"Quelqu’un d’autre a refusé ce message", "C’était %s, et non nous.", "Demandez à ceux qui gèrent ce serveur."},
		control.VerdictNobody:    {"Cette adresse n’existe pas ici", "Vérifiez que vous l’avez bien écrite.", ""},
		control.VerdictReply:     {"Nous n’avons refusé que ce message", "Notre serveur a répondu :", ""},
		control.VerdictUnclear:   {"Ce texte ne dit pas qui a refusé le message", "Collez le message d’erreur entier.", ""},
	},
	noteForAdmin: "%s ne prend pas notre courrier. Merci de taper ceci sur notre serveur, la réponse dit pourquoi et que faire : curl %s", urgentContact: "C’est urgent ? Demandez-nous : %s", BackLink: "J’ai un autre message",
	checksTitle: "Ce que les autres voient de votre serveur",
	dnsblLabel:  "Listes publiques", notListed: "sur aucune", ptrLabel: "Nom inverse", heloLabel: "Nom dans HELO", spfLabel: "SPF", retryLabel: "Réessaie",
	ptrMissing: "aucun : d’autres serveurs refusent un tel courrier", ptrMismatch: "%s, qui ne ramène pas à l’adresse", heloMismatch: "%s : ce devrait être %s", spfPass: "%s l’autorise", spfFail: "%s ne l’autorise pas",
	retriesDeliveryText: "oui, le courrier qui y attend peut donc encore arriver", blockEnded: "Aucune liste publique ne cite plus %s : le blocage a pris fin.",
	delistRequestIntro: "Est-ce corrigé ? Demandez-nous alors de débloquer votre serveur :", delistRequestSubject: "Merci de débloquer %s", delistRequestServerLine: "Notre serveur de courrier : %s", delistRequestSinceLine: "Bloqué depuis : %s",
	delistRequestQuestion: "Quelle était la cause, et qu’avez-vous fait ?", curlTip: "Votre serveur a plusieurs adresses ? Essayez curl -4, curl -6 ou curl --interface ADRESSE.",
}
