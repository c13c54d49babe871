// The Go worker: franz-go with pkg/sr. See scenario.py for the protocol.
//
// pkg/sr has the registry client and the wire format, and leaves the encodings to other libraries.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/bufbuild/protocompile"
	"github.com/linkedin/goavro/v2"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sr"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"
)

type request struct {
	Action, Brokers, Registry, Topic, Format, Schema string
	Imports                                          map[string]string
	Value                                            json.RawMessage
	Offsets                                          []int64
}

type session struct {
	request
	ctx      context.Context
	registry *sr.Client
}

var header sr.ConfluentHeader

// Panics, which handle turns into an error response.
func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// Compiles a Protobuf schema with the references that the registry has for it.
func (s *session) compile(schema sr.Schema) protoreflect.FileDescriptor {
	sources := map[string]string{"main.proto": schema.Schema}
	for _, reference := range schema.References {
		sources[reference.Name] = must(s.registry.SchemaByVersion(s.ctx, reference.Subject, reference.Version)).Schema.Schema
	}
	resolver := &protocompile.SourceResolver{Accessor: protocompile.SourceAccessorFromMap(sources)}
	compiler := protocompile.Compiler{Resolver: protocompile.WithStandardImports(resolver)}
	return must(compiler.Compile(s.ctx, "main.proto"))[0]
}

func (s *session) encode() []byte {
	schema := sr.Schema{Schema: s.Schema}
	if err := schema.Type.UnmarshalText([]byte(s.Format)); err != nil {
		panic(err)
	}
	for name, text := range s.Imports {
		imported := must(s.registry.CreateSchema(s.ctx, name, sr.Schema{Schema: text, Type: schema.Type}))
		schema.References = append(schema.References, sr.SchemaReference{Name: name, Subject: name, Version: imported.Version})
	}
	id := must(s.registry.CreateSchema(s.ctx, s.Topic+"-value", schema)).ID

	switch schema.Type {
	case sr.TypeAvro:
		codec := must(goavro.NewCodecForStandardJSONFull(s.Schema))
		native, _, err := codec.NativeFromTextual(s.Value)
		return must(codec.BinaryFromNative(must(header.AppendEncode(nil, id, nil)), must(native, err)))
	case sr.TypeProtobuf:
		message := dynamicpb.NewMessage(s.compile(schema).Messages().Get(0))
		must(0, protojson.Unmarshal(s.Value, message))
		return append(must(header.AppendEncode(nil, id, []int{0})), must(proto.Marshal(message))...)
	default:
		return append(must(header.AppendEncode(nil, id, nil)), s.Value...)
	}
}

func (s *session) decode(value []byte) json.RawMessage {
	id, payload, err := header.DecodeID(value)
	schema := must(s.registry.SchemaByID(s.ctx, must(id, err)))

	switch schema.Type {
	case sr.TypeAvro:
		codec := must(goavro.NewCodecForStandardJSONFull(schema.Schema))
		native, _, err := codec.NativeFromBinary(payload)
		return must(codec.TextualFromNative(nil, must(native, err)))
	case sr.TypeProtobuf:
		indexes, payload, err := header.DecodeIndex(payload, 1)
		message := dynamicpb.NewMessage(s.compile(schema).Messages().Get(must(indexes, err)[0]))
		must(0, proto.Unmarshal(payload, message))
		return must(protojson.Marshal(message))
	default:
		return payload
	}
}

func (s *session) write() int64 {
	record := &kgo.Record{Topic: s.Topic, Value: s.encode()}
	client := must(kgo.NewClient(kgo.SeedBrokers(strings.Split(s.Brokers, ",")...)))
	defer client.Close()
	return must(client.ProduceSync(s.ctx, record).First()).Offset
}

func (s *session) read() []json.RawMessage {
	client := must(kgo.NewClient(kgo.SeedBrokers(strings.Split(s.Brokers, ",")...), kgo.ConsumeTopics(s.Topic)))
	defer client.Close()
	records := map[int64][]byte{}
	values := []json.RawMessage{}
	for _, offset := range s.Offsets {
		for records[offset] == nil {
			client.PollFetches(s.ctx).EachRecord(func(record *kgo.Record) { records[record.Offset] = record.Value })
			must(0, s.ctx.Err())
		}
		values = append(values, s.decode(records[offset]))
	}
	return values
}

func handle(line []byte) (response map[string]any) {
	defer func() {
		if failure := recover(); failure != nil {
			response = map[string]any{"error": fmt.Sprint(failure)}
			var refusal *sr.ResponseError
			if err, isError := failure.(error); isError && errors.As(err, &refusal) {
				response["status"] = refusal.StatusCode
			}
		}
	}()

	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	s := session{ctx: ctx}
	must(0, json.Unmarshal(line, &s.request))
	s.registry = must(sr.NewClient(sr.URLs(strings.Split(s.Registry, ",")...)))
	if s.Action == "write" {
		return map[string]any{"result": s.write()}
	}
	return map[string]any{"result": s.read()}
}

func main() {
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		must(0, json.NewEncoder(os.Stdout).Encode(handle(lines.Bytes())))
	}
}
