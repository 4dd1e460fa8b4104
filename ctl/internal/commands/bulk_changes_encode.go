package commands

import (
	"encoding/base64"

	"github.com/mxshield/mxshield/agent/control"
)

// encodeOrders returns the body of a bulk request, which has one JSON object per line.
func encodeOrders(orders []*control.Order) []byte {
	const typicalLineLength = 200
	body := make([]byte, 0, len(orders)*typicalLineLength)
	for _, order := range orders {
		body = appendOrder(body, order)
	}
	return body
}

// appendOrder appends the text that a json.Encoder would write for o. An Encoder would take a quarter of the time that
// mxshieldctl needs for an import.
func appendOrder(b []byte, o *control.Order) []byte {
	b = append(b, `{"kind":`...)
	b = appendJSONString(b, o.Kind.String())
	if o.Prefix.IsValid() {
		b = append(b, `,"prefix":"`...)
		b = append(o.Prefix.AppendTo(b), '"')
	}
	b = appendStringField(b, `,"for":`, o.For)
	b = appendTimeField(b, `,"until":`, o.Until)
	b = appendStringField(b, `,"reason":`, o.Reason)
	if o.Scope != 0 {
		b = appendStringField(b, `,"scope":`, o.Scope.String())
	}
	if o.SkipKnown {
		b = append(b, `,"skip_known":true`...)
	}
	if o.Imported {
		b = append(b, `,"imported":true`...)
	}

	b = appendStringField(b, `,"name":`, o.Name)
	b = appendStringField(b, `,"by":`, o.By)
	b = appendTimeField(b, `,"since":`, o.Since)

	if o.Cause != 0 {
		b = appendStringField(b, `,"cause":`, o.Cause.String())
	}
	b = appendNumberField(b, `,"stamp":`, uint64(o.Stamp))
	b = appendNumberField(b, `,"hits":`, uint64(o.Hits))
	b = appendNumberField(b, `,"list":`, uint64(o.List))
	if len(o.Summary) > 0 {
		b = append(b, `,"summary":"`...)
		b = append(base64.StdEncoding.AppendEncode(b, o.Summary), '"')
	}
	return append(b, "}\n"...)
}
