package main

import (
	"fmt"
	"os"
	"strings"
	"time"

	krbclient "github.com/jcmturner/gokrb5/v8/client"
	"github.com/jcmturner/gokrb5/v8/config"
	"github.com/jcmturner/gokrb5/v8/keytab"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/kerberos"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

// login is the Go client of `login` in ../suites/sasl.rs, and of ../suites/kerberos.rs. The secret of GSSAPI is the path of a keytab.
func login(mechanism, user, secret, value string) {
	mechanisms := map[string]sasl.Mechanism{
		"PLAIN":         plain.Auth{User: user, Pass: secret}.AsMechanism(),
		"SCRAM-SHA-256": scram.Auth{User: user, Pass: secret}.AsSha256Mechanism(),
		"SCRAM-SHA-512": scram.Auth{User: user, Pass: secret}.AsSha512Mechanism(),
		"TOKEN":         scram.Auth{User: user, Pass: secret, IsToken: true}.AsSha512Mechanism(),
		"OAUTHBEARER":   oauth.Auth{Token: secret}.AsMechanism(),
	}
	if mechanism == "GSSAPI" {
		settings := must(config.Load(os.Getenv("KRB5_CONFIG")))
		tickets := krbclient.NewWithKeytab(user, settings.LibDefaults.DefaultRealm, must(keytab.Load(secret)), settings)
		mechanisms[mechanism] = kerberos.Auth{Client: tickets, Service: "kafka", PersistAfterAuth: true}.AsMechanism()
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
