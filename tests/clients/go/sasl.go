package main

import (
	"fmt"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

// login is the Go client of `login` in ../sasl.sh.
func login(mechanism, user, secret, value string) {
	mechanisms := map[string]sasl.Mechanism{
		"PLAIN":         plain.Auth{User: user, Pass: secret}.AsMechanism(),
		"SCRAM-SHA-256": scram.Auth{User: user, Pass: secret}.AsSha256Mechanism(),
		"SCRAM-SHA-512": scram.Auth{User: user, Pass: secret}.AsSha512Mechanism(),
		"TOKEN":         scram.Auth{User: user, Pass: secret, IsToken: true}.AsSha512Mechanism(),
		"OAUTHBEARER":   oauth.Auth{Token: secret}.AsMechanism(),
	}
	producer := client(kgo.SASL(mechanisms[mechanism]))
	defer producer.Close()
	if err := producer.Ping(timeoutContext()); err != nil {
		if text := err.Error(); strings.Contains(text, "SASL_AUTHENTICATION_FAILED") || strings.Contains(text, "oauth response") {
			fmt.Println("refused")
			return
		}
		exitOnError(err)
	}
	for _, pause := range []time.Duration{0, 3500 * time.Millisecond} {
		time.Sleep(pause)
		exitOnError(producer.ProduceSync(timeoutContext(), &kgo.Record{Topic: "logins", Value: []byte(value)}).FirstErr())
	}
	fmt.Println("produced")
}
