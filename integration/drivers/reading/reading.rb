# Rails' reading role, through the client port that is the argument.

require "active_record"

# As in a new application of Rails 6.1. Later versions have only this mode.
ActiveRecord::Base.try(:legacy_connection_handling=, false)

database = { adapter: "postgresql", host: "127.0.0.1", port: ARGV.fetch(0), username: "demo", password: "demo" }
ActiveRecord::Base.configurations = {
  "default_env" => {
    "primary" => database.merge(database: "app"),
    "secondary" => database.merge(database: "app~read", replica: true)
  }
}

class ApplicationRecord < ActiveRecord::Base
  self.abstract_class = true
  connects_to database: { writing: :primary, reading: :secondary }
end

class Memo < ApplicationRecord; end

ApplicationRecord.connection.create_table(:memos)
on_secondary = 20.times.count do
  id = Memo.create!.id
  ApplicationRecord.connected_to(role: :reading) do
    Memo.find(id)
    Memo.connection.select_value("SELECT pg_is_in_recovery()")
  end
end
abort "no read has run on a secondary" if on_secondary.zero?
puts "Rails reads from secondaries"
