package transport

import (
	"google.golang.org/protobuf/proto"

	"github.com/decree-tx/decree/participants/input"
	"github.com/decree-tx/decree/transport/internal/apijson"
)

// This file lets the command line read and write the same JSON as the HTTP API.

// ReadJSON reads a message from a JSON text, as the HTTP API does. Each mistake in it is an
// *input.Mistake in the error.
func ReadJSON(saved []byte, into proto.Message) error {
	text, err := input.JSON(saved)
	if err != nil {
		return err
	}
	return apijson.Read(text, into)
}

// WriteJSON writes a message on one line, as the HTTP API does.
func WriteJSON(m proto.Message) ([]byte, error) { return apijson.Write(m) }
