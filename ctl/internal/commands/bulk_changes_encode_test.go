package commands

import (
	"bytes"
	"encoding/json"
	"reflect"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
)

func TestEncodeOrdersMatchesJSONEncoder(t *testing.T) {
	full := newHostileValue[control.Order]().(*control.Order)
	full.SkipKnown = true
	full.Imported = true
	orders := []*control.Order{{}, full}

	// Each field is also omitted once.
	for field := range reflect.TypeFor[control.Order]().Fields() {
		if !field.IsExported() {
			continue
		}
		order := *full
		value := reflect.ValueOf(&order).Elem().FieldByIndex(field.Index)
		if value.IsZero() {
			t.Errorf("the test does not set the field %s", field.Name)
		}
		value.SetZero()
		orders = append(orders, &order)
	}

	var want bytes.Buffer
	for _, order := range orders {
		if err := json.NewEncoder(&want).Encode(order); err != nil {
			t.Fatal(err)
		}
	}
	if got := encodeOrders(orders); !bytes.Equal(got, want.Bytes()) {
		t.Errorf("encodeOrders() =\n%s\nwant\n%s", got, &want)
	}
}
