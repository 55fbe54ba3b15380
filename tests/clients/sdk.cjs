// Run by test_failover.py with a follower's address and the leader's process id. The SDK verifies each body's MD5.
const assert = require("node:assert/strict");
const { SQS, QueueDoesNotExist, ReceiptHandleIsInvalid } = require("@aws-sdk/client-sqs");

async function main(endpoint, leader) {
  assert.equal(new URL(endpoint).hostname, "127.0.0.1");
  const sqs = new SQS({ endpoint, maxAttempts: 1 });
  await assert.rejects(sqs.getQueueUrl({ QueueName: "jobs" }), QueueDoesNotExist);
  const { QueueUrl } = await sqs.createQueue({ QueueName: "jobs" });
  await assert.rejects(sqs.deleteMessage({ QueueUrl, ReceiptHandle: "made up" }), ReceiptHandleIsInvalid);

  const MessageAttributes = { photo: { DataType: "Binary", BinaryValue: Uint8Array.of(0, 255) } };
  const jobs = Array.from({ length: 400 }, (_, number) => `job ${number} 🥾\r\n`);
  const [unsent, done] = [[...jobs], []];
  const work = async () => {
    while (unsent.length > 0) {
      const Entries = unsent.splice(0, 10).map((MessageBody, at) => ({ Id: `${at}`, MessageBody, MessageAttributes }));
      if (unsent.length === 200) process.kill(Number(leader), "SIGKILL");
      await sqs.sendMessageBatch({ QueueUrl, Entries });
      const { Messages } = await sqs.receiveMessage({ QueueUrl, MaxNumberOfMessages: 10, MessageAttributeNames: ["All"] });
      for (const message of Messages) {
        assert.deepEqual(message.MessageAttributes, MessageAttributes);
        done.push(message.Body);
      }
      const handles = Messages.map(({ MessageId, ReceiptHandle }) => ({ Id: MessageId, ReceiptHandle }));
      assert.equal((await sqs.deleteMessageBatch({ QueueUrl, Entries: handles })).Successful.length, 10);
    }
  };
  await Promise.all(Array.from({ length: 8 }, work));
  assert.deepEqual(done.sort(), jobs.sort());
  const { Attributes } = await sqs.getQueueAttributes({ QueueUrl, AttributeNames: ["All"] });
  assert.deepEqual([Attributes.ApproximateNumberOfMessages, Attributes.ApproximateNumberOfMessagesNotVisible], ["0", "0"]);
}

main(...process.argv.slice(2));
