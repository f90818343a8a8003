// Devices that use Paho for Go. ../tests/support/fleet/devices.rs describes the arguments and the output.
package main

import (
	"context"
	"fmt"
	"log"
	"net/url"
	"os"

	"github.com/eclipse/paho.golang/autopaho"
	"github.com/eclipse/paho.golang/paho"
	mqtt "github.com/eclipse/paho.mqtt.golang"
)

func main() {
	server := &url.URL{Scheme: "tcp", Host: "127.0.0.1:" + os.Args[1]}
	start := startMqtt3
	if os.Args[2] == "5" {
		start = startMqtt5
	}
	for _, clientID := range os.Args[3:] {
		if err := start(server, clientID); err != nil {
			log.Fatalf("%s failed: %v", clientID, err)
		}
	}
	select {}
}

func startMqtt3(server *url.URL, clientID string) error {
	options := mqtt.NewClientOptions().AddBroker(server.String())
	client := mqtt.NewClient(options.SetClientID(clientID).SetCleanSession(false))
	if connected := client.Connect(); connected.Wait() && connected.Error() != nil {
		return connected.Error()
	}
	subscribed := client.Subscribe("fleet", 1, func(_ mqtt.Client, message mqtt.Message) {
		fmt.Printf("%s received %s\n", clientID, message.Payload())
	})
	subscribed.Wait()
	return subscribed.Error()
}

func startMqtt5(server *url.URL, clientID string) error {
	ctx := context.Background()
	report := func(message paho.PublishReceived) (bool, error) {
		fmt.Printf("%s received %s\n", clientID, message.Packet.Payload)
		return true, nil
	}
	client, err := autopaho.NewConnection(ctx, autopaho.ClientConfig{
		ServerUrls:            []*url.URL{server},
		SessionExpiryInterval: 3600,
		OnConnectError:        func(err error) { log.Printf("%s failed: %v", clientID, err) },
		ClientConfig: paho.ClientConfig{
			ClientID:          clientID,
			OnPublishReceived: []func(paho.PublishReceived) (bool, error){report},
		},
	})
	if err != nil {
		return err
	}
	if err := client.AwaitConnection(ctx); err != nil {
		return err
	}
	subscriptions := []paho.SubscribeOptions{{Topic: "fleet", QoS: 1}}
	_, err = client.Subscribe(ctx, &paho.Subscribe{Subscriptions: subscriptions})
	return err
}
