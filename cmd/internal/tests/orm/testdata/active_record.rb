# A scenario program for the wrapper in the manual, whose page is the first argument. program_test.go defines its messages.
require "active_record"

example, wrapper = File.read(ARGV[0]).scan(/^```ruby\n(.*?)^```/m).flatten
eval(wrapper)

# With a timeout_ms, a request does not pause between calls, so that it soon gives up.
def Decree.sleep(seconds) = ($hurry or super)

ActiveRecord.before_committed_on_all_records = true # Rails sets this.
HOOKS = []

class Item < ActiveRecord::Base
  self.abstract_class = true
  after_commit { HOOKS << "commit #{self.class.uncached { self.class.exists?(id) }}" }
  after_commit { raise "the callback failed" if note == "failing callback" }
  after_rollback { HOOKS << "rollback" }
end

class Order < Item
  self.table_name = "item"
  establish_connection ENV.fetch("ORDERS_URL")
end

class Invoice < Item
  self.table_name = "item"
  establish_connection ENV.fetch("BILLING_URL").sub("mysql:", "mysql2:")
end

MODELS = {"orders" => Order, "billing" => Invoice, "unregistered" => Invoice}
UserError = Class.new(StandardError)

def perform(step)
  model, id = MODELS[step["db"]], step["id"]
  case step.fetch("op")
  when "insert" then model.create!(id:, note: step["note"])
  when "touch" then model.find(id).touch_later
  when "swallow" then (model.create!(id:, note: "duplicate") rescue nil)
  when "raise" then raise UserError
  when "abort" then raise ActiveRecord::Rollback
  when "leave" then throw :leave, {outcome: "left"}
  when "nested" then Decree.transaction(orders: Order) {}
  else abort "unknown step #{step}"
  end
end

def respond(request)
  models = MODELS.slice(*request["databases"]).transform_keys(&:to_sym)
  value = Decree.transaction(**models) do
    request["steps"].each { perform(_1) }
    request["value"]
  end
  {outcome: "committed", value:}
rescue Decree::Aborted, Decree::Unknown, Decree::Damaged => error
  {outcome: error.class.name.demodulize.downcase, error: error.message}
rescue UserError, ActiveRecord::Rollback, ArgumentError, ActiveRecord::ActiveRecordError => error
  {outcome: error.is_a?(ActiveRecord::StatementInvalid) ? "database_error" : "user_error", error: error.inspect}
end

$stdout.sync = true
eval(example)
puts({ready: true}.to_json)
$stdin.each_line do |line|
  request = JSON.parse(line)
  $hurry = request.key?("timeout_ms")
  HOOKS.clear
  puts catch(:leave) { respond(request) }.merge(hooks: HOOKS).to_json
end
